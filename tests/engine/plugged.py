"""Small engine plug-ins for tests."""

from crescando.engine import KvEngine


class DictStore:
    def __init__(self):
        self.rows = {}

    def put(self, rows):
        assert self.rows.keys().isdisjoint(rows)
        self.rows.update(rows)

    def get(self, ids):
        return {each: self.rows[each] for each in ids if each in self.rows}

    def delete(self, ids):
        for each in ids:
            del self.rows[each]


class Stored(KvEngine):
    def __init__(self, workers):
        super().__init__(DictStore())


class Minimal:
    """Has the required methods and counters only."""

    def __init__(self, workers):
        self._engine = KvEngine()
        for name in ("set_ranges", "create_table", "drop_table", "alter_table", "execute"):
            setattr(self, name, getattr(self._engine, name))

    def statistics(self):
        counters = self._engine.statistics()
        return {"rows": counters["rows"], "bytes": counters["bytes"]}
