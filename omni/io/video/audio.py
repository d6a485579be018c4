"""Transfer of audio tracks to an edited video, by stream copy wherever possible."""

import io
import math
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, replace
from fractions import Fraction
from itertools import islice
from pathlib import Path
from typing import cast

import av
from av.audio.stream import AudioStream
from av.container import OutputContainer
from av.filter import Graph

from omni.io.containers import open_container
from omni.io.video.properties import select_portable_tags

__all__ = ["AudioTrack", "Excerpt", "plan_audio"]

_FALLBACK_CODECS = {"mp4": "aac", "mov": "pcm_s24le", "matroska": "flac", "webm": "libopus"}
"""Encoder for audio that cannot be copied, by container."""
_PREROLL_SECONDS = 0.1
"""Audio that a decoder needs before a cut; the edit list of MP4 and QuickTime hides it."""
_BIT_RATE_PER_CHANNEL = 96_000
"""Bits per second of lossy audio."""
_LANGUAGE_SYNONYMS = (
    "sqi/alb hye/arm eus/baq mya/bur zho/chi ces/cze nld/dut fra/fre kat/geo deu/ger "
    "ell/gre isl/ice mkd/mac mri/mao msa/may fas/per ron/rum slk/slo "
    "bod/tib cym/wel"  # codespell:ignore
)
"""ISO 639-2/T and /B codes. QuickTime accepts only one of each pair, and not always /B."""


@dataclass(frozen=True)
class Excerpt:
    """The part of a file that is written.

    Attributes:
        path: The source file.
        origin: The source time that becomes time 0, in seconds.
        trim_start: Whether audio before `origin` is removed.
        end: The output time at which audio stops, in seconds.
    """

    path: Path
    origin: float
    trim_start: bool
    end: float


@dataclass(frozen=True)
class AudioTrack:
    """One audio track to write.

    Attributes:
        excerpt: Source file and time range.
        index: Index among the audio streams of the source.
        encoder: FFmpeg's name of the encoder; None copies the packets.
        language: ISO 639-2 code; None keeps the language of the source.
    """

    excerpt: Excerpt
    index: int
    encoder: str | None
    language: str | None = None

    def add_to(self, output: OutputContainer) -> Iterator[av.Packet]:
        """Add a stream to a container, and return its packets for the caller to multiplex."""
        with open_container(self.excerpt.path) as container:
            source = container.streams.audio[self.index]
            if self.encoder is None:
                stream = output.add_stream_from_template(source)
                stream.time_base = Fraction(1, source.codec_context.rate)
            else:
                stream = _add_encoder(output, self.encoder, source.codec_context)
            stream.metadata.update(select_portable_tags(source.metadata))
            if self.language:
                stream.metadata["language"] = self.language
            stream.disposition = source.disposition
        if self.encoder is not None:
            return self._transcode(stream)
        return self._copy(stream, _PREROLL_SECONDS if output.format.name in ("mp4", "mov") else 0)

    def _demux(self) -> Iterator[av.Packet]:
        # A truncated file keeps the audio before the damage, as it keeps the frames.
        with open_container(self.excerpt.path) as container, suppress(av.FFmpegError):
            yield from container.demux(container.streams.audio[self.index])

    def _copy(self, stream: AudioStream, preroll: float) -> Iterator[av.Packet]:
        excerpt = self.excerpt
        previous = -math.inf
        for packet in self._demux():
            if packet.pts is None or not packet.size:
                continue
            time_base = packet.time_base
            pts = packet.pts - round(excerpt.origin / time_base)
            if pts * time_base >= excerpt.end:
                return
            if pts <= previous or (excerpt.trim_start and pts * time_base < -preroll):
                continue
            if packet.duration:
                packet.duration = math.ceil(min(packet.duration, excerpt.end / time_base - pts))
            previous = pts
            packet.pts = pts
            packet.dts = pts
            packet.stream = stream
            yield packet

    def _decode(self) -> Iterator[av.AudioFrame]:
        """Yield frames whose timestamps count samples in output time."""
        position = None
        for packet in self._demux():
            with suppress(av.InvalidDataError):
                for frame in cast(list[av.AudioFrame], packet.decode()):
                    timestamp = round(((frame.time or 0) - self.excerpt.origin) * frame.rate)
                    # Follow gaps, but not the container's rounding of timestamps.
                    if position is None or timestamp - position > 0.005 * frame.rate:
                        position = timestamp
                    if position >= self.excerpt.end * frame.rate:
                        return
                    frame.pts = position
                    frame.time_base = Fraction(1, frame.rate)
                    position += frame.samples
                    yield frame

    def _transcode(self, stream: AudioStream) -> Iterator[av.Packet]:
        graph = None
        end = self.excerpt.end
        for frame in self._decode():
            if graph is None:
                graph = Graph()
                graph.link_nodes(
                    graph.add_abuffer(
                        sample_rate=frame.rate,
                        format=frame.format.name,
                        layout=frame.layout.name,
                        time_base=frame.time_base,
                    ),
                    graph.add("atrim", "start=0" + (f":end={end:f}" if end < math.inf else "")),
                    graph.add("abuffersink"),
                ).configure()
            with suppress(av.BlockingIOError, av.EOFError):
                graph.push(frame)
                while True:
                    yield from stream.encode(cast(av.AudioFrame, graph.pull()))
        yield from stream.encode(None)


def _add_encoder(
    output: OutputContainer, encoder: str, source: av.AudioCodecContext
) -> AudioStream:
    codec = av.Codec(encoder, "w")
    rate = source.rate if source.rate in (codec.audio_rates or [source.rate]) else 48_000
    lossy = encoder in ("aac", "libopus")
    layout = source.layout.name
    if lossy or "channels" in layout:
        with suppress(ValueError):  # some channel counts have no default layout
            layout = av.AudioLayout(f"{source.channels}c").name
    stream = cast(AudioStream, output.add_stream(encoder, rate, layout=layout))
    context = stream.codec_context
    context.time_base = Fraction(1, rate)
    original = source.format or av.AudioFormat("fltp")  # unknown if no packet can be decoded
    formats = codec.audio_formats or [original]
    context.format = min(formats, key=lambda candidate: abs(candidate.bits - original.bits))
    if lossy:
        context.bit_rate = _BIT_RATE_PER_CHANNEL * source.channels
    return stream


def plan_audio(excerpt: Excerpt, muxer: str) -> tuple[list[AudioTrack], list[str]]:
    """Decide how FFmpeg's `muxer` stores each audio track; also describe any conversions."""
    with open_container(excerpt.path) as container:
        codecs = [
            stream.codec_context.codec.canonical_name if stream.codec_context else "unknown"
            for stream in container.streams.audio
        ]
        languages = [stream.language for stream in container.streams.audio]
    tracks = []
    notes = []
    fallback = _FALLBACK_CODECS[muxer]
    is_trimmed = excerpt.trim_start or excerpt.end < math.inf
    for index, codec in enumerate(codecs):
        # Re-encoding lossless audio changes nothing, and cuts at the exact sample.
        recode = is_trimmed and codec.startswith(("pcm_", "flac", "alac"))
        encoders = [codec, None, fallback] if recode else [None, fallback]
        if muxer == "mp4" and codec.startswith("pcm_"):
            encoders = [fallback]  # the muxer accepts PCM, but editors and FFmpeg 5 misread it
        options = [
            AudioTrack(excerpt, index, candidate) for candidate in encoders if codec != "unknown"
        ]
        track = next((option for option in options if _write_sample(option, muxer)), None)
        if track is None:
            notes.append(f"audio track {index + 1} ({codec}) omitted")
            continue
        if (language := languages[index]) and language != "und":
            track = replace(track, language=_find_language_code(track, muxer, language))
            if track.language is None:
                notes.append(f"language of audio track {index + 1} ({language}) not kept")
        tracks.append(track)
        if track.encoder not in (None, codec):
            name = fallback.removeprefix("lib")
            notes.append(f"audio track {index + 1} converted from {codec} to {name}")
    return tracks, notes


def _find_language_code(track: AudioTrack, muxer: str, language: str) -> str | None:
    """Return a code for `language` that survives a round trip through the muxer, if any."""
    pairs = (pair.split("/") for pair in _LANGUAGE_SYNONYMS.split())
    for code in [language, *next((pair for pair in pairs if language in pair), [])]:
        sample = io.BytesIO(_write_sample(replace(track, language=code), muxer))
        with suppress(av.FFmpegError), av.open(sample, "r") as container:
            if any(stream.language == code for stream in container.streams.audio):
                return code
    return None


def _write_sample(track: AudioTrack, muxer: str) -> bytes:
    """Mux a few packets in memory; empty on failure. Muxers reject some codecs that they list."""
    buffer = io.BytesIO()
    try:
        with av.open(buffer, "w", format=muxer) as output:
            packets = track.add_to(output)
            output.start_encoding()
            output.mux(list(islice(packets, 2)))
    except av.FFmpegError, ValueError, ZeroDivisionError:
        return b""
    return buffer.getvalue()
