"""Floats, mathematical and bit functions, and number formats.

PostgreSQL's C library does not round cbrt, log10 and the hyperbolic functions correctly, so they are compared
in single precision. tests/compute/expressions/test_elementary.py checks their last bits.
"""

SAMPLES = {
    "float8": [
        "0",
        "-0",
        "1",
        "-1",
        "0.5",
        "2.5",
        "-3.5",
        "0.1",
        "1e15",
        "1e23",
        "1e308",
        "-1.7e308",
        "1e-300",
        "5e-324",
        "40000",
        "NaN",
        "inf",
        "-inf",
    ],
    "float4": ["0", "-0", "1", "-2.5", "0.1", "1234567", "3e38", "1e-30", "1e-45", "NaN", "inf"],
    "x=float8": [
        "0",
        "-0",
        "1",
        "-1",
        "0.5",
        "-0.25",
        "0.9",
        "1e-9",
        "2",
        "27",
        "30",
        "45",
        "60",
        "-90",
        "180",
        "270",
        "12.345",
        "-77.7",
        "NaN",
        "inf",
        "-inf",
    ],
    "numeric": [
        "0",
        "0.00",
        "1",
        "-1",
        "2",
        "0.5",
        "0.95",
        "1.0001",
        "10",
        "100",
        "-2.50",
        "12.345",
        "0.000123",
        "99.9950",
        "NaN",
    ],
    "large=numeric": [
        "9999",
        "10000",
        "22026.5",
        "123456789.123",
        "1e30",
        "1e-25",
        "-1234.5",
        "0.9",
        "1.1",
        "485",
    ],
    "price=numeric(12,2)": ["0", "0.01", "1", "19.99", "-5.5", "100"],
    "int2": ["0", "1", "-1", "12", "32767", "-32768"],
    "int4": ["0", "1", "-1", "18", "1994", "2147483647", "-2147483648"],
    "int8": ["0", "1", "-6", "4294967296", "9223372036854775807", "-9223372036854775808"],
    "n=int4": ["-1", "0", "1", "2", "3", "11", "15", "16", "31", "32", "63", "64"],
    "text": [
        " 1.5 ",
        "1e400",
        "1e-400",
        "1e39",
        "-Infinity",
        "nan",
        "",
        "x",
        ".5e1",
        "1",
        " Yes",
        "of",
        "1_0",
    ],
    "format=text": [
        *[
            "999",
            "0999",
            "999.99",
            "990.00",
            "FM999.99",
            "FM990.00",
            "FM9.099",
            "9,999.99",
            "FM9G999G990D00",
            "S999.9",
            "999.9S",
            "FM999S",
        ],
        *[
            "MI999",
            "999MI",
            "FM999MI",
            "PL999",
            "SG999",
            "999PR",
            "FM999.9PR",
            "L999",
            "$999.99",
            "999th",
            "FM999TH",
            "9.99EEEE",
        ],
        *[
            ".99",
            "999.",
            "90.9%",
            "9.9.9",
            "S9S",
            "99999999999999999999.99999999",
            "FM99999999.9999999999999999",
        ],
        "",
        '"No. "99 9\\"',
    ],
    "amount=text": [
        "12",
        "-12.5",
        " 12.345",
        "1,234.56",
        "$12.30",
        "12-",
        "<12>",
        "+.5",
        "12th",
        "",
        "x",
        "12345",
    ],
}

FORMS = """
<float8> + <float8>
<float8> - <float8>
<float8> * <float8>
<float8> / <float8>
<float4> + <float4>
<float4> * <float4>
<float4> / <float4>
<float4> * <float8>
<float4> * <int4>
<int8> - <float8>
<float8> * <price> / 3 + 0.5
<numeric> / <x>
<float4> * '0.1'
<float8> & <float8>
<float8>::text
<float4>::varchar || <float8>
<float8>::float4
<float8>::int2
<float4>::int4
<float8>::int8
<text>::float8
<text>::float4
<text>::boolean
round(<float8>)
round(<float4>)
round(<int4>)
sqrt(<float8>)
sqrt(<int4>)
|/ <price>
@ <float8>
@ <price>
<float8> ^ <float8>
power(<x>, <n>)
pow(<n>, 2)
exp(<float8>)
exp(<x>)
ln(<float8>)
ln(<n>)
degrees(<float8>)
radians(<float8>)
pi() * <n>
sin(<float8>)
cos(<float8>)
tan(<float8>)
atan2(<float8>, <float8>)
atan2d(<x>, <x>)
(||/ <x>)::float4
sqrt(<numeric>)
sqrt(<large>)
sqrt(<price>)
exp(<numeric>)
ln(<numeric>)
ln(<large>)
log(<large>)
log10(<price>)
log(<numeric>, <large>)
log(2, <n>)
<numeric> ^ <numeric>
power(<price>, <n>)
power(<large>, 0.5)
div(<large>, <numeric>)
div(<int4>, <n>)
gcd(<int4>, <int4>)
gcd(<int8>, <int2>)
gcd(<large>, <numeric>)
lcm(<int4>, <n>)
lcm(<int8>, <int8>)
lcm(<price>, <numeric>)
factorial(<n>)
scale(<numeric>)
scale(<price>)
min_scale(<numeric>)
trim_scale(<numeric>)
width_bucket(<x>, <x>, <x>, <n>)
width_bucket(<numeric>, <price>, <large>, <n>)
width_bucket(<n>, 0, 50, 5)
width_bucket(<n>, ARRAY[1, 11, 32])
width_bucket(<numeric>, ARRAY[0, 0.5, <large>])
width_bucket(<x>, ARRAY[0, 30])
sign(<float8>)
<int2> # <int2>
<int4> # <int8>
<int4> & <int2> | <int8>
<int2> << <n>
<int4> << <n>
<int8> << <n>
<int2> >> <n>
<int4> >> <n>
<int8> >> <n>
to_hex(<int4>)
to_hex(<int8>)
num_nulls(<int2>, <text>, NULL)
num_nonnulls(<price>, <float4>, 'a')
to_char(<numeric>, <format>)
to_char(<large>, <format>)
to_char(<price>, <format>)
to_char(<int4>, <format>)
to_char(<int8>, <format>)
to_char(<x>, <format>)
to_char(<float4>, <format>)
to_char(<int4>, 'RN') || to_char(<n>, 'FMrn') || to_char(<price>, '999V99')
to_number(<amount>, <format>)
to_number(<amount>, '999V9')
floor(random()) + length(gen_random_uuid()::text) + <n>
SELECT count(*) FROM <> WHERE <float8> + <float8> > 0.5
SELECT (<x#1> * <x#2>) / 2 + 1, count(*), rank() OVER () FROM <> GROUP BY <x#1> * <x#2> ORDER BY 1, 2
SELECT sum(<float8#1>) FROM <> WHERE <float8#1> = <float8!> AND <float8#1> <> 0
SELECT avg(<float8#1>), rank() OVER () FROM <> WHERE <float8#1> = <float8!> AND <float8#1> <> 0
SELECT count(*) - count(DISTINCT r) FROM (SELECT round(random()::numeric, 1) AS r FROM <> GROUP BY 1) AS q
INSERT INTO <> (id, <float4#1>) VALUES (100, 1e-70)
SELECT count(DISTINCT gen_random_uuid()), count(DISTINCT random()) FROM <> WHERE random() < 1
UPDATE <> SET <float8#1> = <float8#1> * <x!> WHERE id < 4 RETURNING <float8#1>
UPDATE <> SET <float4#1> = <float8>, <text#1> = <x> WHERE id = <n!> RETURNING <float4#1>, <text#1>
"""
for _name in ["sin", "cos", "tan", "cot", "asin", "acos", "atan"]:
    FORMS += f"{_name}(<x>)\n{_name}d(<x>)\n"
for _name in ["cbrt", "log", "log10", "sinh", "cosh", "tanh", "asinh", "acosh", "atanh"]:
    FORMS += f"{_name}(<x>)::float4\n"
FORMS += """
float8pl(<x>, <x>) + float8mi(<x>, <x>) + float8mul(<x>, <x>) + float8up(<x>) + dround(<x>)
float8div(<x>, <x>)
dpow(<x>, 2)
dsqrt(<x>)
"""
