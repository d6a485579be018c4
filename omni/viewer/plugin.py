"""The tab "Tracks" of TensorBoard, found by its entry point `tensorboard_plugins`.

TensorBoard imports this module in every environment where omni is installed: nothing but the
standard library may be imported above, and the class is made when it is asked for.
"""

from pathlib import Path

__all__ = ["TracksPlugin"]  # noqa: F822 - made by __getattr__

NAME = "omni_tracks"


def __getattr__(name: str) -> object:
    if name != "TracksPlugin":
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from tensorboard.plugins import base_plugin

    class TracksPlugin(base_plugin.TBPlugin):
        """Shows the runs below TensorBoard's log folder."""

        plugin_name = NAME

        def __init__(self, context: base_plugin.TBContext):
            self._folder = Path(context.logdir or ".")
            flags = getattr(context, "flags", None)
            default = "0.0.0.0" if getattr(flags, "bind_all", False) else "localhost"
            self._host = getattr(flags, "host", None) or default

        def get_plugin_apps(self) -> dict:
            """The same application for every route."""
            from omni.viewer.app import ROUTES, Application, trusted_hosts

            application = Application(self._folder, trusted_hosts(self._host), read_anywhere=True)
            return {f"/{route}": application for route in ROUTES}

        def is_active(self) -> bool:
            """Polled often: looks for one run at most."""
            from omni.viewer.app import find_runs

            return bool(find_runs(self._folder, 1))

        def frontend_metadata(self) -> base_plugin.FrontendMetadata:
            """The page is one module."""
            return base_plugin.FrontendMetadata(es_module_path="/index.js", tab_name="Tracks")

    return TracksPlugin
