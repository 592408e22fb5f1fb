"""What a call costs with the data of real programs."""
