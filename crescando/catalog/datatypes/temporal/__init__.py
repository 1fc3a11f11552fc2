"""The calendar, time zones, and PostgreSQL's string forms of dates, times and intervals.

These modules compute on stored values. None reads the clock, the locale or a time zone database.
Reading order: units, zones, interval_strings, datetime_strings, fields, patterns, to_char, from_char.
"""
