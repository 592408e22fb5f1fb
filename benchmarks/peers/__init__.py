"""barrel_p2p beside other Python libraries that need no broker."""
