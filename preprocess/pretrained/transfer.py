"""HTTP transfers that wait for a busy host, and give up promptly on a blocked one.

`hf_hub_download` can do neither within a bound. It also takes weights from a separate Xet host,
which only a setting of the whole process prevents.
"""

import logging
import math
import re
import threading
import time
from collections.abc import Callable, Mapping
from concurrent.futures import Future, wait
from contextlib import closing
from functools import partial
from typing import Any, BinaryIO
from urllib.request import getproxies, proxy_bypass

from omni.errors import short_reason
from omni.runtime.progress import progress_bar

__all__ = ["BusyHostError", "HostError", "Transfer"]

logger = logging.getLogger(__name__)

CONNECT_TIMEOUT_S = 5.0
"""A host whose first response takes longer is considered blocked."""

READ_TIMEOUT_S = 30.0
"""Time to wait for more data from a host that has responded, unless the Hub's setting is longer."""

RETRY_PAUSES_S = (1.0, 2.0, 4.0, 8.0, 15.0)
"""Pause before each new request to a busy host, unless it asks for a longer one."""

MAX_WAIT_S = 330.0
"""Longest wait for a busy host. The Hub counts requests in windows of five minutes."""

_MAX_REDIRECTS = 10
_MEGABYTE = 1_000_000


class HostError(Exception):
    """A host did not deliver a file.

    Attributes:
        host: Name of that host, which may be the target of a redirect.
    """

    def __init__(self, host: str, problem: str):
        super().__init__(f"{host} {problem}")
        self.host = host


class BusyHostError(HostError):
    """A host has answered that it cannot serve a request now."""


class Transfer:
    """The requests for the files of one network, which share one limit on waiting.

    They use the Hub's HTTP client, and thus its proxies and certificates.

    Args:
        headers: Headers of each request. The client keeps credentials from other hosts.
    """

    def __init__(self, headers: Mapping[str, str]):
        self._headers = {**headers, "Accept-Encoding": "identity"}  # ranges count stored bytes
        self._responsive: set[bytes] = set()
        self._start = time.monotonic()

    def check_hosts(self, url: str) -> None:
        """Raise `HostError` unless each host on the way to a file responds, with any status."""
        self._request("HEAD", url, {}).close()

    def download(self, url: str, file: BinaryIO, title: str) -> None:
        """Write the content of a URL to an empty file, resuming while that makes progress.

        Raises:
            HostError: A host is blocked, refuses the request, or stays busy.
            OSError: The file cannot be written.
        """
        while True:
            start = file.tell()
            with closing(self._get(url, {"Range": f"bytes={start}-"} if start else {})) as response:
                if response.status_code != 206:  # the host sends the whole file
                    file.seek(0)
                    file.truncate()
                try:
                    return _copy_body(response, file, title)
                except OSError:  # of the file; the client has its own types
                    raise
                except Exception as error:
                    if file.tell() <= start:
                        problem = f"stopped sending: {short_reason(error)}"
                        raise HostError(response.url.host, problem) from None

    def _get(self, url: str, headers: Mapping[str, str]) -> Any:
        """Return the open, successful response to a request, which is repeated if need be."""
        pauses = iter(RETRY_PAUSES_S)
        while not (response := self._request("GET", url, headers)).is_success:
            response.close()
            host = response.url.host
            problem = f"answered {response.status_code} {response.reason_phrase}"
            if response.status_code not in (408, 429) and not response.is_server_error:
                raise HostError(host, problem)
            pause = max(next(pauses, math.inf), _read_requested_pause(response))
            if time.monotonic() + pause > self._start + MAX_WAIT_S:
                raise BusyHostError(host, problem)
            logger.info("%s %s: trying again in %.0f s", host, problem, pause)
            time.sleep(pause)
        return response

    def _request(self, method: str, url: str, headers: Mapping[str, str]) -> Any:
        """Follow the redirects of a request, and return the open response."""
        from huggingface_hub import constants, get_session

        client = get_session()
        # A caching mirror may fetch the whole file before it responds.
        patience = max(READ_TIMEOUT_S, constants.HF_HUB_DOWNLOAD_TIMEOUT)
        request = client.build_request(
            method, url, headers={**self._headers, **headers}, timeout=patience
        )
        for _ in range(_MAX_REDIRECTS):
            # Large files are served by another host, which firewalls often block separately.
            address = request.url
            limit = patience if address.netloc in self._responsive else CONNECT_TIMEOUT_S
            send = partial(client.send, request, stream=True, follow_redirects=False)
            try:
                response = _call_with_timeout(send, limit)
            except Exception as error:  # the types depend on the version of the Hub's client
                has_proxy = address.scheme in getproxies() and not proxy_bypass(address.host)
                route = " through the proxy" if has_proxy else ""
                problem = f"is unreachable{route}: {short_reason(error)}"
                raise HostError(address.host, problem) from None
            self._responsive.add(address.netloc)
            if response.next_request is None:
                return response
            response.close()
            request = response.next_request
        raise HostError(request.url.host, "redirects endlessly")


def _copy_body(response: Any, file: BinaryIO, title: str) -> None:
    """Append the body of a response to a file. Show a progress bar unless it is small."""
    done = file.tell() // _MEGABYTE
    total = (file.tell() + int(response.headers.get("Content-Length", 0))) // _MEGABYTE
    with progress_bar(title, total, done, "MB", show=total > done) as bar:
        for chunk in response.iter_bytes():
            before = file.tell() // _MEGABYTE
            file.write(chunk)
            bar.update(file.tell() // _MEGABYTE - before)


def _read_requested_pause(response: Any) -> float:
    """Return the seconds for which a busy host asks to be left alone, or 0."""
    # The Hub reports the remaining requests `r`, and the time `t` until its window ends.
    window = re.search(r"\br=0;\s*t=(\d+)", response.headers.get("RateLimit", ""))
    seconds = window or re.fullmatch(r"(\d+)", response.headers.get("Retry-After", ""))
    return float(seconds[1]) if seconds else 0.0


def _call_with_timeout(request: Callable[[], Any], seconds: float) -> Any:
    """Return the result of a request, with a limit on its total time.

    Socket timeouts are not enough: they exclude DNS lookups, and restart for each IP address.
    """
    future: Future[Any] = Future()

    def run() -> None:
        try:
            future.set_result(request())
        except Exception as error:
            future.set_exception(error)

    threading.Thread(target=run, daemon=True).start()  # an executor would delay interpreter exit
    if not wait([future], seconds).done:
        raise TimeoutError(f"no response within {seconds:g} s")
    return future.result()
