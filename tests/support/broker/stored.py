"""A test world whose broker has a SQLite store. The test decides when the disk works, fails or loses power."""

from jmsish.broker.emulation.broker import create_broker
from jmsish.broker.store_records import StoreError
from jmsish.embedded.store.pieces import write_changes
from jmsish.embedded.store.sqlite import SqliteStore
from tests.support.broker.world import World, body_of


class StoredWorld(World):
    """With ``paged``, bodies leave memory as soon as possible."""

    def __init__(self, directory, config=None, *, paged=False, **options):
        super().__init__(config, **options)
        self.directory = directory
        self.config = config
        self.paged = paged
        self.profile = options.get("profile")
        self.sync_held = False
        self.write_error = lambda changes: None
        """Returns the reason why a write fails, or None."""
        self._open()

    def _open(self):
        self.store = SqliteStore(self.directory)
        state = self.store.load()
        self.broker = create_broker("test", self.config, clock=self.clock, stored=state, profile=self.profile)
        self.broker.recover(state)
        self.store.start_writing()
        self.store._database.execute("PRAGMA synchronous = OFF")  # crashes are simulated, so skip the wait
        if self.paged:
            self.broker.journal._cache_bytes = 1 << 64
        self.advance(0)

    def run(self):
        super().run()
        while not self.sync_held and self.sync_once():
            pass

    def sync_once(self, meanwhile=lambda: None):
        """Execute one batch, and return whether another one can follow at once. ``meanwhile`` runs during the write."""
        journal = self.broker.journal
        batch = journal.take_batch()
        if batch is None:
            return False
        meanwhile()
        error = None
        try:
            if batch.changes:
                write_changes(self._write, batch.changes)
        except StoreError as failure:
            error = str(failure)
        progressed = journal.complete(batch, error, self.store.read(batch.body_ids))
        super().run()
        return progressed

    def _write(self, changes):
        error = self.write_error(changes)
        if error is not None:
            raise StoreError(error)
        self.store.write(changes)

    def release_sync(self):
        self.sync_held = False
        self.run()

    def crash(self):
        """Lose everything that is not synced, and start again."""
        self.store.close()
        self.peers.clear()
        self.sync_held = False
        self._open()

    def restart(self):
        self.broker.close()
        self.release_sync()
        self.crash()

    def payloads(self, name="q", acquired=False):
        return list(self.queue(name).payloads(acquired, self.store.read))

    def bodies(self, name="q", acquired=False):
        return [body_of(payload) for payload in self.payloads(name, acquired)]

    def rows(self, table):
        return self.store._database.execute(f"SELECT count(*) FROM {table}").fetchall()[0][0]
