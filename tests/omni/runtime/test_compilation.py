"""Estimates leave out the time of compilation, and are dropped once they are stale."""

import logging

import numba

from omni.runtime import compilation, kernels, progress


def test_numba_reports_to_the_clock(monkeypatch, caplog):
    caplog.set_level(logging.INFO)
    monkeypatch.setattr(kernels, "COMPILATION", compilation.CompilationClock())
    numba.njit(lambda: 0)()
    assert "compiling kernels" in caplog.text and not kernels.COMPILATION.is_running


def test_an_estimate_excludes_compilation_and_expires(monkeypatch):
    now = 1000
    clock = compilation.CompilationClock()
    monkeypatch.setattr(compilation.time, "monotonic", lambda: now)
    monkeypatch.setattr(progress, "COMPILATION", clock)
    with progress.StageProgress(["flow"]).show("flow"), progress.progress_bar("flow", 11) as bar:
        clock.start()
        now += 60
        clock.stop()
        now += 2
        bar.update()
        assert "(00:20 left)" in bar.describe()
        now += 30
        assert "left" not in bar.describe()


def test_a_bar_outside_a_stage_excludes_compilation_too(monkeypatch):
    now = 1000
    clock = compilation.CompilationClock()
    monkeypatch.setattr(compilation.time, "monotonic", lambda: now)
    monkeypatch.setattr(progress, "COMPILATION", clock)
    with progress.progress_bar("export", 11) as bar:
        clock.start()
        now += 60
        clock.stop()
        now += 2
        bar.update()
        assert "00:20 left" in str(bar)
