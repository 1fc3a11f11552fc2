"""Private modules that several layers use. This package imports nothing itself.

- Living in an application's process: `clock`, `dates`, `threads`, `signals`, `logs`, `forks` and `cgroups`.
- Values that cross the layers: `scopes` and `segment_format`.
- Small tools: `arguments`, `slices` and `timers`.
"""
