"""Dates, times, intervals and zones, in a session whose zone is UTC."""


def _split(samples):
    return [each.strip() for each in samples.replace("\n", "|").split("|") if each.strip()]


_LOCAL = """
    2024-03-10 02:30|2024-03-09 02:30|2024-11-03 01:30|2024-01-31 10:00:01.118|2024-02-29 23:59:59.9995
    1999-12-31 23:59:59.5|2000-01-01|1969-12-31 12:00:00.000001|1880-05-05 05:05:05|2101-07-04 12:34:56.789
    2021-01-03 00:00:59|2018-11-04 00:30
"""
_INTERVALS = """
    0|1 day|24:00|1 mon|30 days|-1 mon 3 days|1 year 2 mons -3 days 04:05:06.789|-36:00:00.5|00:15|1 us
    -13 mons -45 days -01:01:01.118|110 years|1 day -00:00:01|7 days
"""
_MOMENT_INPUTS = """
    2024-01-08|1/8/1999|19990108|990108|Jan 8 1999|8-Jan-99|1999-Jan-08|January 8, 1999 4:05 PM|1999.008
    J2451187|epoch|2024-02-30|2024-13-01|20240108T040506|20240108 040506-08|2024-01-08T04:05:06.7891234Z
    Mon Feb 10 17:32:01 1997 PST|2024-01-08 24:00|2024-01-08 23:59:60|2024-01-08 25:00|2024-01-08 1:2+16
    2024-01-08 12:00 am|2024-01-08 13:00 pm|2024-07-08 04:05 +0530|2024-01-08 04:05 utc+3|10 Feb 1997 AD
    04:05|040506|4:05:06.5 pm|allballs|04:05-08|24:00:01|12:60|1:2.5|2024-01|nonsense|2024/3/10 2:30
"""
_INTERVAL_INPUTS = """
    1|1.5 weeks|1.55 years|1.5 mons|@ 1 day 2 hours ago|1-2|-1-2 +3 -4:05:06|3 4:05|1h30m|2:03.4|1:60|1-12
    1 decade 2 centuries 3 millennia|1 ms 2 us|1.5 s 2 ms|1 day 1 day|P1Y2M3DT4H5M6.5S|P1.5W|PT-36H|P1X|P
    P0001-02-03T04:05:06|P00010203T040506|day|1 quarter|2147483648 days|178956971 years|.5 min|1 2|- 3 d
    1 day, 2:03:04|9223372036854775807 us
"""
_PATTERNS = """
    YYYY-MM-DD|FMMonth FMDDth, YYYY|Day Dy DY month MON RM|HH:MI:SS.MS am P.M.|HH24:MI:SS.US FF1 FF4|SSSS
    IYYY-IW-ID IDDD IY I|Y,YYY YYY YY Y CC|DDD D W WW J AD b.c.|"Q"Q yyyy"T"hh24|TZ tz OF TZH:TZM|MM DDTH
"""
_UNITS = """microseconds msec second minutes HOUR day week month quarter year decade century millennium epoch
    dow isodow doy isoyear julian timezone timezone_hour timezone_minute fortnight"""

SAMPLES = {
    "date": _split("2024-03-10|2024-01-31|2024-02-29|1999-12-31|2021-01-03|1900-03-01|2018-11-04"),
    "time": _split("00:00|24:00|12:00|01:02:01.118|23:59:59.9999|13:30:00.5"),
    "ts=timestamp": _split(_LOCAL),
    "tz=timestamptz": _split(_LOCAL + "2024-11-03 05:30Z|2024-11-03 06:30Z|2024-03-10 07:00Z"),
    "span=interval": _split(_INTERVALS),
    "ts0=timestamp(0)": _split(_LOCAL),
    "tz3=timestamptz(3)": _split(_LOCAL),
    "time0=time(0)": _split("23:59:59.5|01:02:03.4"),
    "span1=interval(1)": _split("1.25 s|-1.25 s|1 mon"),
    "n=int": _split("0|1|-1|2|7|12"),
    "day=int": _split("0|1|28|29|31|59|60"),
    "x=float8": _split("0|0.5|-1.3|3|7.77|1e-7"),
    "epoch=float8": _split("0|1700000000.1234565|-1.5|NaN|1e300"),
    "unit=text": _UNITS.split(),
    "zone=text": _split(
        "UTC|america/sao_paulo|Europe/Dublin|Australia/Lord_Howe|CET|PDT|UTC+3|-05:30|AAA5BBB"
    ),
    "moment=text": _split(_MOMENT_INPUTS),
    "amount=text": _split(_INTERVAL_INPUTS),
    "pattern=text": [*_split(_PATTERNS), ""],
    "digits=text": _split("2024-01-08 04:05:06.78|20240108|2024 2 30|24/1/8 13:5|2024-01-08 04:05 -03:30|x"),
}

_FOR_EACH_TYPE = """
<T>::text
<T> + <span>
<span> + <T>
<T> - <span>
<T> + interval '1 mon 1 day 1 hour'
<T> - <n> * interval '1 day'
<T> + <x> * interval '1 hour'
<T> + '90 min'
<T> - <T>
<T> - <time>
<T> <= <T>
<T>::time
isfinite(<T>)
date_part(CASE WHEN <n> < 99 THEN 'second' END, <T>)
SELECT date_part(<unit#1>, <T>) FROM <> WHERE id = <day!> / 2 + 1
SELECT date_trunc(<unit#1>, <T>) FROM <> WHERE id = <day!> / 2 + 1
SELECT date_part(<unit!>, <T>) FROM <> ORDER BY id
SELECT date_trunc(<unit!>, <T>) FROM <> ORDER BY id
to_char(<T>, <pattern>)
SELECT to_char(<T>, <pattern!>) FROM <> ORDER BY id
SELECT min(<T>), max(<T>), count(DISTINCT <T>) FROM <>
"""
_FIELDS = {
    "epoch": "date time ts tz span",
    "hour minute second milliseconds microseconds": "time ts tz span",
    "day month quarter year decade century millennium": "date ts tz span",
    "week dow isodow doy isoyear julian": "date ts tz",
    "timezone timezone_hour timezone_minute": "ts tz",
}
_EXTRACTIONS = "".join(
    f"SELECT {', '.join(f'extract({unit} FROM <{kind}>)' for unit in units.split())} FROM <> ORDER BY id\n"
    for units, kinds in _FIELDS.items()
    for kind in kinds.split()
)

FORMS = (
    "".join(_FOR_EACH_TYPE.replace("<T>", f"<{kind}>") for kind in ("date", "time", "ts", "tz", "span"))
    + _EXTRACTIONS
    + """
<moment>::date
<moment>::time
<moment>::timestamp
<moment>::timestamptz
<amount>::interval
timestamptz '2024-07-01 12:00 Europe/Zurich' - <tz>
<tz>::date
<tz>::timestamp(2)
<ts>::timestamptz(0)
<date>::timestamptz
<time>::interval
<time>::time(2)
<span>::interval(0)
<span>::interval day to minute
<span>::interval year
interval '1:02' minute to second + interval '3' day + interval '1.26' second(1) + interval '1 2' day to hour
<ts0> < <tz3>
<tz> >= <date>
<date> + <time>
<date> - <n>
<n> + <date>
<tz> - <ts>
<date> - <ts>
- <span>
<span> * <x>
<n> * <span>
<span> / <x>
<span> = <span>
<tz> - <tz> > interval '1 mon'
<ts> - <ts> BETWEEN '-1 day' AND <span>
<tz> + (<ts> - <ts>) / 2
extract(epoch FROM <tz> - <tz>) * 1000
SELECT date_part(<unit!>, <ts> - <ts>) FROM <> ORDER BY id
justify_hours(<span>)
justify_days(<span>)
justify_interval(<span>)
age(<ts>, <ts>)
age(<tz>, <date>)
age(<ts>) - age(current_date, <ts>) IS NULL
make_date(2020 + <n>, <n>, <day>)
make_time(<n> * 2, <day>, <x>)
make_timestamp(2024, <n>, <day>, 2, 30, <x>)
make_timestamptz(2024, 3, 10, <n>, 30, 0)
make_timestamptz(2024, 3, 10, 2, 30, 0, <zone!>)
SELECT make_timestamptz(2024, 3, 10, 2, 30, 0, <zone>) FROM <> ORDER BY id
make_interval(<n>, <n>, <n>)
make_interval(days => <n>, secs := <x>)
date_bin(<span>, <ts>, <ts>)
date_bin('15 min', <tz>, '2001-01-01 00:05')
date_trunc('day', <tz>)
date_trunc('day', <tz>, <zone!>)
<tz> AT TIME ZONE <zone!>
<ts> AT TIME ZONE <zone!>
<date> AT TIME ZONE 'Asia/Kolkata'
<tz> AT TIME ZONE <span>
SELECT <tz> AT TIME ZONE 'Nowhere' FROM <>
SELECT <tz> AT TIME ZONE <zone>, <ts> AT TIME ZONE <zone> FROM <> ORDER BY id
(<ts>, <ts>) OVERLAPS (<tz>, <date>)
(<date>, <span>) OVERLAPS (<date>, <span>)
(<time>, <time>) OVERLAPS (<time>, <span>)
to_timestamp(<epoch>)
to_timestamp(<day>)
to_timestamp(<digits>, 'YYYYMMDD')
to_timestamp(replace(<digits>, '20240108', '2024'), 'YY-MM-DD HH:MI:SS.MS')
to_timestamp(replace(<digits>, '20240108', '2024'), 'YYYY-MM-DD HH24:MI TZH:TZM')
to_timestamp(to_char(<ts>, 'Dy, DDth Month YYYY HH:MI pm US'), 'Dy, DDth Month YYYY HH:MI pm FF3')
to_date(to_char(<date>, 'IYYY-IW-ID'), 'IYYY-IW-ID')
to_date(to_char(<date>, 'YYYYDDD'), 'YYYYDDD')
to_date(to_char(<date>, 'J'), 'J')
now() = current_timestamp AND transaction_timestamp() - statement_timestamp() < '1 s'
localtime(2) - now()::time(2)
timestamptz(date(timezone('EST', <tz>)))
<tz> > now() - interval '200 years'
'tomorrow'::date - current_date + ('today'::timestamptz::date - localtimestamp::date)
SELECT sum(<span>), avg(<span>), avg(<time>), sum(<ts> - <ts>), avg(<tz> - <tz>), max(<ts> - <ts>) FROM <>
SELECT <n#1>, sum(<span>) FILTER (WHERE id > 20), avg(DISTINCT <span1>) FROM <> GROUP BY 1 ORDER BY 1
SELECT sum(<span>) OVER (ORDER BY id ROWS 2 PRECEDING) FROM <> ORDER BY id
SELECT extract(epoch FROM <ts#1> - <ts#2>) FROM <> GROUP BY <ts#1> - <ts#2> ORDER BY 1
SELECT <ts#1> - <ts#2>, count(*) FROM <> GROUP BY 1 HAVING <ts#1> - <ts#2> > '1 day' ORDER BY 1
SELECT count(*) FROM <> WHERE <tz> BETWEEN <date!> - <span!> AND <ts!> + <span!>
SELECT id FROM <> ORDER BY <span>, <time> DESC, id
SELECT date_trunc('day', <tz#1> AT TIME ZONE 'Asia/Tokyo'), count(*) FROM <> GROUP BY 1 ORDER BY 1
SELECT <tz#1>::date, count(*) FROM <> GROUP BY <tz#1>::date ORDER BY 1
SELECT count(*) OVER (ORDER BY <ts> RANGE BETWEEN '1 mon' PRECEDING AND '36h' FOLLOWING) FROM <> ORDER BY id
SELECT count(*) OVER (ORDER BY <date> DESC RANGE interval '10 days' PRECEDING) FROM <> ORDER BY id
SELECT * FROM generate_series(date '2024-03-08', date '2024-03-12', '1 day')
SELECT g FROM <>, generate_series(<ts#1>, <ts#1> + 3 * <span#1>, nullif(<span#1>, '0')) g ORDER BY id, g
SELECT generate_series(timestamptz '2024-01-31', '2024-12-31', <n!> * interval '1 mon')
UPDATE <> SET <ts0#1> = <tz>, <tz3#1> = <ts>, <time0#1> = <ts> RETURNING <ts0#1>, <tz3#1>, <time0#1>
UPDATE <> SET <span#1> = <span#1> * 2, <span1#1> = <time> WHERE <span> > '1 day' RETURNING <span#1>, <span1#1>
INSERT INTO <> (id, <ts0#1>, <tz#1>) VALUES (100, <ts!>, '2024-07-01 12:00') RETURNING <ts0#1>, <tz#1>
"""
)
