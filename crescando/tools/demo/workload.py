"""Generate a seeded stream of mixed operations for each demo agent.

Streams depend only on the seed and the flights, never on results, so they are reproducible.
"""

import random
from collections.abc import Callable, Iterator
from datetime import datetime, timedelta

from crescando.tools.demo.flights import NAMES, Flights, Row, Value
from crescando.tools.demo.operations import (
    CancelEvening,
    DelayKey,
    DelayTail,
    Divide,
    Insert,
    Key,
    Magnify,
    Operation,
    Purge,
    ReadCancelled,
    ReadDelays,
    ReadDepartures,
    ReadHours,
    ReadKey,
    ReadLate,
    ReadTail,
    ReadUnknown,
    SwapAircraft,
    Upsert,
    Withdraw,
)

WEIGHTS: dict[type[Operation], int] = {
    ReadTail: 30,
    ReadKey: 15,
    ReadHours: 8,
    ReadDepartures: 6,
    ReadLate: 5,
    ReadCancelled: 5,
    ReadUnknown: 3,
    ReadDelays: 4,
    DelayKey: 6,
    DelayTail: 4,
    CancelEvening: 2,
    Magnify: 1,
    Divide: 1,
    SwapAircraft: 2,
    Withdraw: 2,
    Purge: 1,
    Insert: 3,
    Upsert: 2,
}
"""The share of each operation, in percent. About three quarters are reads."""

N_HOT_DAYS = 10
N_HOT_TAILS = 40
HOT_SHARE = 0.5
"""The fraction of choices that go to a few hot days and aircraft, so that operations contend for rows."""

TIME_FORMAT = "%Y-%m-%dT%H:%M:%SZ"


class FlightWorkload:
    """Draws operation arguments from the initial `flights`, skewed towards a hot set."""

    def __init__(self, flights: Flights, seed: int) -> None:
        self._seed = seed
        self._keys = flights.keys()
        self._tails = sorted({str(tail) for tail in flights.columns["tailnum"] if tail is not None})
        self._origins = sorted({str(value) for value in flights.columns["origin"]})
        self._dests = sorted({str(value) for value in flights.columns["dest"]})
        self._carriers = sorted({str(value) for value in flights.columns["carrier"]})
        rng = random.Random(f"{seed}/hot")
        # Take hot days and aircraft from the same flights, so that the two sets overlap.
        hot = [rng.randrange(len(flights)) for _ in range(4 * N_HOT_TAILS)]
        tails = [flights.columns["tailnum"][index] for index in hot]
        self._hot_tails = [str(tail) for tail in tails if tail is not None][:N_HOT_TAILS]
        self._hot_days = [str(flights.columns["time_hour"][index])[:10] for index in hot[:N_HOT_DAYS]]
        days = set(self._hot_days)
        self._hot_keys = [key for key in self._keys if key[0][:10] in days]

    def stream(self, agent: int, n_operations: int) -> Iterator[Operation]:
        """Yield the operations of the agent with the given number."""
        rng = random.Random(f"{self._seed}/{agent}")
        maker = _OperationFactory(self, rng, agent)
        kinds = rng.choices(list(WEIGHTS), weights=list(WEIGHTS.values()), k=n_operations)
        for kind in kinds:
            yield maker.make(kind)

    def tail(self, rng: random.Random) -> str:
        """Return a random tail number."""
        return rng.choice(self._hot_tails if rng.random() < HOT_SHARE else self._tails)

    def key(self, rng: random.Random) -> Key:
        """Return the key of a random initial flight."""
        return rng.choice(self._hot_keys if rng.random() < HOT_SHARE else self._keys)

    def midnight(self, rng: random.Random) -> datetime:
        """Return the start of a random day."""
        if rng.random() < HOT_SHARE:
            return datetime.strptime(rng.choice(self._hot_days), "%Y-%m-%d")
        return datetime(2013, 1, 1) + timedelta(days=rng.randrange(365))

    def origin(self, rng: random.Random) -> str:
        """Return a random origin airport."""
        return rng.choice(self._origins)

    def dest(self, rng: random.Random) -> str:
        """Return a random destination airport."""
        return rng.choice(self._dests)

    def carrier(self, rng: random.Random) -> str:
        """Return a random carrier."""
        return rng.choice(self._carriers)


class _OperationFactory:
    """Builds one agent's operations with random arguments."""

    def __init__(self, workload: FlightWorkload, rng: random.Random, agent: int) -> None:
        self._workload = workload
        self._chance = rng
        self._agent = agent
        self._n_made = 0
        self._makers: dict[type[Operation], Callable[[], Operation]] = {
            ReadKey: lambda: ReadKey(self._key()),
            ReadTail: lambda: ReadTail(self._tail()),
            ReadHours: lambda: ReadHours(self._origin(), *self._hours(3)),
            ReadDepartures: lambda: ReadDepartures(*self._minutes(40)),
            ReadLate: lambda: ReadLate(self._dest(), self._chance.randrange(200, 400)),
            ReadCancelled: lambda: ReadCancelled(self._origin(), *self._minutes(24 * 60)),
            ReadUnknown: lambda: ReadUnknown(self._some_carriers(), *self._minutes(12 * 60)),
            ReadDelays: lambda: ReadDelays(self._carrier(), *self._minutes(24 * 60)),
            DelayKey: lambda: DelayKey(self._key(), self._chance.randrange(-30, 90)),
            DelayTail: lambda: DelayTail(self._tail(), *self._hours(48), self._chance.randrange(5, 60)),
            CancelEvening: lambda: CancelEvening(self._origin(), *self._evening()),
            Magnify: lambda: Magnify(
                self._origin(), *self._minutes(90), factor=self._chance.choice((2, 30, -300, 900))
            ),
            Divide: lambda: Divide(self._carrier(), *self._minutes(6 * 60)),
            SwapAircraft: lambda: SwapAircraft(self._tail(), self._tail(), *self._hours(72)),
            Withdraw: lambda: Withdraw(*self._key()[1:], *self._hours(96)),
            Purge: lambda: Purge(self._origin(), *self._minutes(8 * 60)),
            Insert: lambda: Insert(self._rows()),
            Upsert: lambda: Upsert(self._rows()),
        }

    def make(self, kind: type[Operation]) -> Operation:
        return self._makers[kind]()

    def _key(self) -> Key:
        return self._workload.key(self._chance)

    def _tail(self) -> str:
        return self._workload.tail(self._chance)

    def _origin(self) -> str:
        return self._workload.origin(self._chance)

    def _dest(self) -> str:
        return self._workload.dest(self._chance)

    def _carrier(self) -> str:
        return self._workload.carrier(self._chance)

    def _some_carriers(self) -> tuple[str, ...]:
        return tuple(self._carrier() for _ in range(self._chance.randrange(1, 4)))

    def _minutes(self, n_minutes_max: int) -> tuple[str, str]:
        """Return a random inclusive time range in whole minutes."""
        low = self._workload.midnight(self._chance) + timedelta(minutes=self._chance.randrange(24 * 60))
        high = low + timedelta(minutes=self._chance.randrange(1, n_minutes_max + 1))
        return low.strftime(TIME_FORMAT), high.strftime(TIME_FORMAT)

    def _hours(self, n_hours_max: int) -> tuple[str, str]:
        """Return a random inclusive time range in whole hours."""
        low = self._workload.midnight(self._chance) + timedelta(hours=self._chance.randrange(24))
        high = low + timedelta(hours=self._chance.randrange(n_hours_max))
        return low.strftime(TIME_FORMAT), high.strftime(TIME_FORMAT)

    def _evening(self) -> tuple[str, str]:
        """Return the four hours from 23:00 UTC on a random day: 18:00 to 22:00 in New York in winter."""
        low = self._workload.midnight(self._chance) + timedelta(hours=23)
        return low.strftime(TIME_FORMAT), (low + timedelta(hours=4)).strftime(TIME_FORMAT)

    def _rows(self) -> tuple[Row, ...]:
        """Return one to four rows with distinct keys, some of which reuse the key of an initial flight."""
        rows = [self._row() for _ in range(self._chance.randrange(1, 5))]
        return tuple({row[:3]: row for row in rows}.values())

    def _row(self) -> Row:
        rng = self._chance
        self._n_made += 1
        if rng.random() < 0.3:
            time_hour, carrier, flight = self._key()
        else:
            # A new key, with a flight number in a range reserved for this agent.
            hour = self._workload.midnight(rng) + timedelta(hours=rng.randrange(24))
            time_hour, carrier = hour.strftime(TIME_FORMAT), "XX"
            flight = 100_000 * (self._agent + 1) + self._n_made
        minute = rng.randrange(60)
        delay = None if rng.random() < 0.2 else rng.randrange(-20, 200)
        values: dict[str, Value] = {
            "time_hour": time_hour,
            "carrier": carrier,
            "flight": flight,
            "tailnum": None if rng.random() < 0.1 else self._tail(),
            "origin": self._origin(),
            "dest": self._dest(),
            "departs": f"{time_hour[:14]}{minute:02d}:00Z",
            "dep_time": None,
            "sched_dep_time": int(time_hour[11:13]) * 100 + minute,
            "dep_delay": delay,
            "arr_time": None,
            "sched_arr_time": rng.randrange(2400),
            "arr_delay": None if delay is None else delay - rng.randrange(15),
            "air_time": rng.randrange(30, 400),
            "distance": rng.randrange(80, 5000),
            "year": int(time_hour[:4]),
            "month": int(time_hour[5:7]),
            "day": int(time_hour[8:10]),
            "hour": int(time_hour[11:13]),
            "minute": minute,
            "cancelled": delay is None,
            "status": "planned",
        }
        return tuple(values[name] for name in NAMES)
