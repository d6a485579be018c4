"""Browser viewer to inspect, query and correct tracks, standalone or as a TensorBoard tab.

`server` and `plugin` host the WSGI application in `app`, which routes requests to `api` for
the runs that `discovery` finds. `freshness` tells whether a page still shows its run. Drawn paint
and masks are propagated by `renderers` that the applications register. The front end in `static/`
consists of plain ES modules and needs no build step; start at `main.js`.
"""
