"""TensorBoard's Tracks tab, registered through the `tensorboard_plugins` entry point.

TensorBoard imports this module wherever omni is installed, so an import error here would break it.
The module therefore imports only the standard library and creates the plugin class on first use.
"""

from functools import partial

__all__ = ["TracksPlugin"]  # noqa: F822 - created by __getattr__

PLUGIN_NAME = "omni_tracks"
"""Name by which TensorBoard identifies the viewer."""


def __getattr__(name: str) -> object:
    if name != "TracksPlugin":
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from tensorboard.plugins import base_plugin

    from omni.viewer.discovery import find_tensorboard_runs

    class TracksPlugin(base_plugin.TBPlugin):
        """Plugin that shows the omni runs among those that TensorBoard lists."""

        plugin_name = PLUGIN_NAME

        def __init__(self, context: base_plugin.TBContext):
            self._list_runs = partial(find_tensorboard_runs, context)
            flags = getattr(context, "flags", None)
            default = "0.0.0.0" if getattr(flags, "bind_all", False) else "localhost"
            self._host = getattr(flags, "host", None) or default

        def get_plugin_apps(self) -> dict:
            """Map every route to the viewer application."""
            from omni.viewer.app import ROUTES, Application, trusted_hosts

            hosts = trusted_hosts(self._host)
            application = Application(self._list_runs, hosts, read_anywhere=True)
            return {f"/{route}": application for route in ROUTES}

        def is_active(self) -> bool:
            """Check whether TensorBoard lists at least one omni run."""
            return bool(self._list_runs())

        def frontend_metadata(self) -> base_plugin.FrontendMetadata:
            """Name the tab and its entry module."""
            return base_plugin.FrontendMetadata(es_module_path="/tensorboard.js", tab_name="Tracks")

    return TracksPlugin
