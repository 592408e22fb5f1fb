from barrel_p2p.storage.contract import Claim as Claim, Store as Store, unavailable as unavailable
from barrel_p2p.storage.postgres import PostgresStore as PostgresStore
