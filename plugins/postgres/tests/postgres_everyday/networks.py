"""The types inet and cidr."""

SAMPLES = {
    "inet": [
        "10.1.2.3",
        "10.1.2.3/8",
        "10.0.0.0/8",
        "10.0.0.0",
        "10.1.2.3/24",
        "9.255.255.255/7",
        "0.0.0.0/0",
        "255.255.255.255",
        "::",
        "::1",
        "::ffff:1.2.3.4",
        "::1.2.3.4/120",
        "2001:db8::1/64",
        "2001:db8::/32",
        "1:0:0:2:0:0:0:3",
        "1:0:2:3:4:5:6:7",
    ],
    "cidr": ["10", "10.1.2/24", "10.1.2.3", "192.168.1.128/25", "0/0", "2001:db8::/32", "::/0", "::1"],
    "version4=cidr": ["10", "10.1.2/23", "10.1.2.3", "0/0"],
    "text": [
        "1.2.3.4",
        "1.2.3",
        "1.2/16",
        "1.2/24",
        "1.2.3.4/33",
        "1.2.3.256",
        "01.02.3.4",
        "1.2.3.4/8",
        "128",
        "224",
        "192.168",
        "1.2.3.4.5",
        "x",
        "1::2::3",
        "ABCD::/16",
        "1:2:3:4:5:6:7",
        "1:2:3:4:5:6:7::",
        "::1/129",
        "12345::",
        ":1",
        "fe80::1%0",
        "::1.2.3.04",
    ],
    "int8": ["0", "1", "-1", "256", "4294967296", "9223372036854775807"],
    "int4": ["-2", "-1", "0", "8", "31", "33", "128"],
}

FORMS = """
<text>::inet
<text>::cidr
<inet>::cidr
<cidr>::inet
<inet>::text || <cidr>
concat(<inet>, ' ', <cidr>)
format('%s', <inet>)
to_json(<inet>)
ARRAY[<inet>, <inet>]
<inet> < <inet>
<inet> = <cidr>
<cidr> >= '10.1.2/24'
<inet> IN ('10.1.2.3', '::1')
coalesce(<cidr>, <inet>)
greatest(<inet>, <inet>)
<inet> << <cidr>
<inet> <<= '10/8'
<cidr> >> <inet>
<inet> >>= <inet>
<inet> && <inet>
~ <inet>
<inet> & <inet>
<inet> | <cidr>
<inet> + <int8>
<int4> + <inet>
<inet> - <int8>
<inet> - <inet>
abbrev(<inet>)
abbrev(<version4>)
broadcast(<inet>)
family(<inet>)
host(<cidr>)
hostmask(<inet>)
netmask(<inet>)
masklen(<inet>)
network(<inet>)
text(<inet>)
set_masklen(<inet>, <int4>)
set_masklen(<cidr>, <int4>)
inet_merge(<inet>, <inet>)
inet_same_family(<inet>, <cidr>)
SELECT <inet#1>, count(*) FROM <> GROUP BY 1 ORDER BY 1
SELECT min(<inet>), max(<inet>), max(<cidr>) FROM <> WHERE <inet> > <inet!>
SELECT count(*) FROM <> a JOIN <> b ON a.<inet> = b.<cidr>
UPDATE <> SET <inet#1> = <cidr>, <cidr#1> = <inet> WHERE <inet> << <cidr!> RETURNING <inet#1>, <cidr#1>
INSERT INTO <> (id, <inet#1>) VALUES (100, <inet!>) RETURNING <inet#1>
"""
