"""The finished spans of a long video, whose arrays are read as those of one video."""

from bisect import bisect_left
from collections.abc import Sequence
from functools import cached_property
from typing import Any, Protocol

import numpy as np

from omni.storage.codec import LazyPairMaps
from omni.storage.manifest import list_learned_frames
from omni.storage.packing import LazyRows, PackedFiles
from omni.storage.spans import join_keys, join_pairs, join_stages

__all__ = ["Spans"]


class _Span(Protocol):
    manifest: dict[str, Any]
    packed: PackedFiles

    def read_array(self, name: str) -> np.ndarray: ...

    def read_static_surfaces(self, t: int) -> np.ndarray: ...


class Spans[Store: _Span](dict[range, Store]):
    """The store of each span by its frames, in order. It must not change once it has been read."""

    @cached_property
    def stages(self) -> dict[str, dict[str, Any]]:
        """The records of the stages of the whole; see `join_stages`."""
        return join_stages([*self], self._list_stages()) if self else {}

    def join_keys(self, count: int) -> dict[str, str]:
        """Return the keys of the stages that any of the first `count` spans has."""
        stages = self._list_stages()[:count]
        return join_keys([{name: own[name]["key"] for name in own} for own in stages])

    def _list_stages(self) -> list[dict[str, Any]]:
        return [span.manifest["stages"] for span in self.values()]

    @cached_property
    def _list(self) -> list[tuple[range, Store]]:
        return [*self.items()]

    def find(self, t: int) -> int:
        """Return the index of the earliest span that has a frame."""
        return bisect_left(self._list, t, key=lambda item: item[0][-1])

    def locate(self, t: int) -> tuple[Store, int]:
        """Return that span, and the index of the frame in it."""
        frames, span = self._list[self.find(t)]
        return span, t - frames.start

    def open_rows(self, name: str) -> LazyRows:
        """Return the array of a stage that has a row for each frame, or each described one."""
        if name == "appearance":
            described = {  # the earlier span has a frame that two describe
                frames.start + t: (span, row)
                for frames, span in reversed(self.items())
                for row, t in enumerate(list_learned_frames(span.manifest))
            }
            origins = [described[t] for t in sorted(described)]
            locate, count = origins.__getitem__, len(origins)
        else:
            locate, count = self.locate, self._list[-1][0].stop  # type: ignore[assignment]

        def read_row(row: int) -> np.ndarray:
            span, t = locate(row)
            # Each span has its own verdict on a surface.
            return span.read_static_surfaces(t) if name == "surfaces" else span.read_array(name)[t]

        like = locate(0)[0].read_array(name)
        return LazyRows((count, *like.shape[1:]), like.dtype, read_row)

    @cached_property
    def _pair_table(self) -> tuple[np.ndarray, np.ndarray]:
        key_frames = np.array(self.stages["flow"]["meta"]["key_frames"])
        return join_pairs([*self], self._list_stages(), key_frames)

    @property
    def pairs(self) -> np.ndarray:
        """(K, 2) source and target frame of each flow, including those of the seams."""
        return self._pair_table[0]

    def open_pair_maps(self, name: str, counted: np.ndarray, size: tuple[int, int]) -> LazyPairMaps:
        """Return the maps of a stage, given the `pairs` in key frames and the size (h, w)."""
        like = self._list[0][1].read_array(name)

        def load(k: int, grid: Sequence[int]) -> np.ndarray:
            index, is_seam, row = self._pair_table[1][k].tolist()
            span = self._list[index][1]
            stage, part = ("seam", f"seam.{name}") if is_seam else (name, name)
            key = span.manifest["stages"][stage]["key"]
            return span.packed.read(part, key, row, (*grid, *like.shape[1:]), like.dtype)

        return LazyPairMaps(np.empty((0, *like.shape[1:]), like.dtype), counted, size, load)
