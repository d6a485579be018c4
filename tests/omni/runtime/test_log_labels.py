"""Labels reach the messages of a block, with or without handlers, and no others."""

import logging
import threading

from omni.runtime.log_labels import label_messages

log = logging.getLogger("omni.stage")


def test_only_the_messages_of_the_block_are_labeled(caplog):
    with label_messages("100% of a.mp4"):
        log.warning("%d lost", 3)
        other = threading.Thread(target=log.warning, args=("elsewhere",))
        other.start()
        other.join()
    log.warning("later")
    assert caplog.messages == ["100% of a.mp4: 3 lost", "elsewhere", "later"]


def test_warnings_are_still_printed_if_logging_is_not_configured(monkeypatch, capsys):
    monkeypatch.setattr(logging.root, "handlers", [])
    with label_messages("a.mp4"):
        log.warning("lost")
        other = threading.Thread(target=log.warning, args=("elsewhere",))
        other.start()
        other.join()
    assert capsys.readouterr().err == "a.mp4: lost\nelsewhere\n"
