"""The page on which tracks are seen, asked for and corrected: in TensorBoard, and alone.

`plugin` is what TensorBoard loads, `app` the WSGI application behind both, `answers` what it knows
of the runs, `index.js` the page. This module and `plugin` import nothing, for an error here would
stop every TensorBoard of the environment.
"""
