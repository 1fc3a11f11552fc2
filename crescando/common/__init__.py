"""Private modules that several layers use. This package imports nothing itself.

- Living in an application's process: `clock`, `dates`, `threads`, `signals`, `logs`, `forks`, `children` and
  `cgroups`.
- Values that cross the layers: `scopes` and `segment_format`.
- Small tools: `lazy`, `paths`, `slices`, `text` and `timers`.

The store shares its process with an application, so all layers follow these rules:

- A signal handler can raise in the main thread after any call, so callers never run a core or advance shared
  work. A single request is appended to a queue in one step, and the store's thread sends it. A call with
  several requests, such as DDL, runs in another thread (`client.futures.procedures`). ``make
  soak-interrupts`` interrupts each kind of write at every point.
- The standard library's futures can keep their lock after an interrupt, and its loggers run the application's
  code. Use those of `threads` and `logs`.
- Tests can freeze the clock, so take ``time`` from `clock` and dates from `dates`.
- The store's threads must not refer to an idle session, which could then never become garbage.
- Features that a simple query does not need are imported on first use, with `lazy`. Their packages import
  nothing themselves, or two threads could deadlock.
"""
