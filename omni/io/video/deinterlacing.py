"""Deinterlace decoded frames with FFmpeg's filter bwdif."""

from collections.abc import Iterator

import av
from av.filter import Graph

__all__ = ["deinterlace"]

_MIN_DEINTERLACE_SIDE_PX = 16
"""The deinterlacing filter rejects smaller frames."""


def deinterlace(frames: Iterator[av.VideoFrame]) -> Iterator[av.VideoFrame]:
    """Deinterlace frames where necessary, yielding one output frame per input frame.

    The filter keeps the first field and interpolates the other rows from neighboring frames.
    """
    graph = None
    layout = None
    for frame in frames:
        frame_layout = frame.width, frame.height, frame.format.name
        if graph and frame_layout != layout:
            yield from _apply_filter(graph, None)
            graph = None
        if not graph and not (
            frame.interlaced_frame and min(frame_layout[:2]) >= _MIN_DEINTERLACE_SIDE_PX
        ):
            yield frame
            continue
        if not graph:
            graph = _build_deinterlacer(frame)
            layout = frame_layout
        yield from _apply_filter(graph, frame)
    if graph:
        yield from _apply_filter(graph, None)


def _build_deinterlacer(frame: av.VideoFrame) -> Graph:
    graph = Graph()
    graph.link_nodes(
        graph.add_buffer(
            width=frame.width, height=frame.height, format=frame.format, time_base=frame.time_base
        ),
        graph.add("bwdif", "mode=send_frame:deint=interlaced"),
        graph.add("buffersink"),
    ).configure()
    return graph


def _apply_filter(graph: Graph, frame: av.VideoFrame | None) -> Iterator[av.VideoFrame]:
    """Push a frame into a filter graph and yield the available output. None flushes the graph."""
    graph.vpush(frame)
    while True:
        try:
            yield graph.vpull()
        except av.BlockingIOError, av.EOFError:
            return
