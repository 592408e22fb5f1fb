"""The table of a replica in memory, without a thread or an event loop."""

from barrel_p2p.disk.database import Database
from barrel_p2p.storage.embedded import schema
from barrel_p2p.storage.embedded.table import Batch


class Table(Database):
    """``batch`` is the last batch, and ``scripts`` are the scripts that it has run."""

    def __init__(self):
        super().__init__(None)
        schema.prepare(self, schema.FORMAT.version)

    def perform(self, orders):
        async def execute(script):
            self.scripts.append(script)
            return self.run(script)

        self.batch, self.scripts = Batch(execute), []
        try:
            self.batch.perform(orders).send(None)
        except StopIteration as end:
            assert not self.native.in_transaction()
            return end.value
        raise AssertionError("the batch waits for something other than its scripts")
