"""Which symbolic links and hidden files of a folder are added, and what is reported."""

from __future__ import annotations

import codecs
import io
import os
from pathlib import Path

import pytest

from agentbus import Node
from agentbus.content._file_hashing import add_path
from agentbus.content._save_to_disk import save
from agentbus.content._symlinks import SHARED_MARKER, Selection
from agentbus.errors import ConfigurationError, ContentInvalid

from .blocks import Blocks
from .trees import Symlink, make, read

XET = "ab" + "0" * 62


def moved(folder: Path, tmp_path: Path, **options):
    """What arrives of a folder, and the warnings."""
    blocks, warnings = Blocks(), []
    root = add_path(folder, blocks.write, selection=Selection(warn=warnings.append, **options)).cid
    save(root, tmp_path / "arrived", blocks.get_checked)
    return read(tmp_path / "arrived"), warnings


def cache(tmp_path: Path, snapshot, **blobs) -> Path:
    model = {
        "blobs": {"1": "weights", "2": "pooling", **blobs},
        "snapshots": {"rev": snapshot},
        "refs": {"main": "rev"},
    }
    make(tmp_path / "hub", {"models--m": model, "key": "private", "other": {"blobs": {"1": "private"}}})
    return tmp_path / "hub/models--m/snapshots/rev"


def test_a_snapshot_of_the_hugging_face_cache_arrives_with_its_files(tmp_path: Path) -> None:
    links = {"model": Symlink("../../blobs/1"), "sub": {"config": Symlink("../../../blobs/2")}}
    (tmp_path / "latest").symlink_to(cache(tmp_path, links))
    assert moved(tmp_path / "latest", tmp_path) == ({"model": "weights", "sub": {"config": "pooling"}}, [])


ANNEX = {".git": {"object": "image"}, "scan": Symlink(".git/object"), "latest": Symlink("scan")}


@pytest.mark.parametrize("links", ["auto", "keep"])
def test_a_link_whose_target_is_left_out_is_named(tmp_path: Path, links) -> None:
    make(tmp_path / "study", ANNEX)
    arrived, warnings = moved(tmp_path / "study", tmp_path, links=links)
    assert arrived == {"scan": Symlink(".git/object"), "latest": Symlink("scan")}
    assert "latest -> scan is added without its target" in warnings[0]
    assert "scan -> .git/object is added without its target" in warnings[1]


def test_a_link_whose_target_is_left_out_is_followed_on_request(tmp_path: Path) -> None:
    make(tmp_path / "study", {**ANNEX, "absent": Symlink(".git/absent")})
    arrived, warnings = moved(tmp_path / "study", tmp_path, links="follow")
    assert arrived == {"scan": "image", "latest": "image", "absent": Symlink(".git/absent")}
    assert "absent is added without its target" in warnings[0]


def test_a_link_into_a_hidden_folder_that_is_added_stays_a_link(tmp_path: Path) -> None:
    make(tmp_path / "study", ANNEX)
    assert moved(tmp_path / "study", tmp_path, links="follow", hidden=True) == (ANNEX, [])


def test_a_link_into_the_store_is_never_followed(tmp_path: Path) -> None:
    make(tmp_path / "study", {"store": {"block": "private"}, "link": Symlink("store/block")})
    arrived, warnings = moved(tmp_path / "study", tmp_path, links="follow", store=tmp_path / "study/store")
    assert arrived == {"link": Symlink("store/block")}
    assert "link -> store/block is added without its target" in warnings[0]


async def test_put_names_an_unsupported_object(tmp_path: Path) -> None:
    class Upload:
        async def read(self, size):
            return b""

    async def words():
        yield "a"

    async with Node("memory://", content=tmp_path) as node:
        for only_hash in (False, True):
            for source, cause in [
                ({"a": 1}, "type dict"),
                (None, "type NoneType"),
                (io.StringIO("a"), 'mode "rb"'),
                (codecs.getreader("utf-8")(io.BytesIO(b"a")), "type str"),
                (words(), "type str"),
                (Upload(), "read method is asynchronous"),
                (memoryview(b"abcd")[::2], "not contiguous"),
            ]:
                with pytest.raises(ConfigurationError, match=cause):
                    await node.content.put(source, only_hash=only_hash)


def test_a_subfolder_of_a_snapshot_arrives_with_its_files(tmp_path: Path) -> None:
    snapshot = cache(tmp_path, {"sub": {"config": Symlink("../../../blobs/2")}})
    assert moved(snapshot / "sub", tmp_path) == ({"config": "pooling"}, [])


@pytest.mark.parametrize("marked", [True, False])
def test_a_blob_that_the_models_of_a_cache_share_is_followed(tmp_path: Path, marked: bool) -> None:
    snapshot = cache(tmp_path, {"model": Symlink("../../blobs/x")}, x=Symlink(f"../../blobs/ab/{XET}"))
    make(tmp_path / "hub/blobs", {"ab": {XET: "shared"}, **({SHARED_MARKER: "1"} if marked else {})})
    assert moved(snapshot, tmp_path)[0] == ({"model": "shared"} if marked else {})


@pytest.mark.parametrize(
    "target",
    [
        "../../../key",
        "../../blobs/../../key",
        "../../blobs/link",
        "../../blobs/folder",
        "../../blobs/folder/inner",
        "../../blobs/missing",
        "../../refs/main",
        "../../../other/blobs/1",
        "{hub}/models--m/blobs/1",
    ],
)
def test_other_outside_links_of_a_snapshot_are_left_out_and_named(tmp_path: Path, target: str) -> None:
    entries = {"odd": Symlink(target.format(hub=tmp_path / "hub"))}
    arrived, [warning] = moved(cache(tmp_path, entries, link=Symlink("../../key"), folder={"inner": "x"}), tmp_path)
    assert arrived == {}
    assert "rev/odd" in warning
    assert "--links follow" in warning


def test_a_blobs_folder_that_is_a_link_is_not_followed(tmp_path: Path) -> None:
    model = {"blobs": Symlink("../ssh"), "snapshots": {"rev": {"model": Symlink("../../blobs/key")}}}
    make(tmp_path, {"ssh": {"key": "private"}, "m": model})
    assert moved(tmp_path / "m/snapshots/rev", tmp_path)[0] == {}


@pytest.mark.parametrize("links", ["auto", "follow", "keep"])
def test_inside_links_stay_links(tmp_path: Path, links: str) -> None:
    entries = {
        "a": "text",
        "sub": {"up": Symlink(".."), "b": Symlink("../a")},
        "gone": Symlink("x"),
        "me": Symlink("me"),
    }
    assert moved(make(tmp_path / "data", entries), tmp_path, links=links) == (entries, [])


def test_an_absolute_link_into_the_folder_becomes_relative(tmp_path: Path) -> None:
    folder = make(tmp_path / "data", {"a": "text", "sub": {"b": Symlink(tmp_path / "data/a")}})
    assert moved(folder, tmp_path) == ({"a": "text", "sub": {"b": Symlink("../a")}}, [])


def test_a_link_that_leaves_through_another_link_is_outside(tmp_path: Path) -> None:
    folder = make(tmp_path / "data", {"here": Symlink("."), "out": Symlink("here/../key")})
    with pytest.raises(ContentInvalid, match="'out' is a link to"):
        moved(folder, tmp_path, links="keep")
    assert os.listdir(tmp_path) == ["data"]
    assert moved(folder, tmp_path)[0] == {"here": Symlink(".")}


def test_follow_adds_outside_files_and_folders(tmp_path: Path) -> None:
    shared = {"a": "text", "same": Symlink("a"), "far": Symlink("../file")}
    links = {"one": Symlink("../shared"), "two": Symlink("../shared"), "file": Symlink(tmp_path / "file")}
    make(tmp_path, {"file": "far", "shared": shared, "data": links})
    inner = {**shared, "far": "far"}
    assert moved(tmp_path / "data", tmp_path, links="follow") == ({"one": inner, "two": inner, "file": "far"}, [])


@pytest.mark.parametrize(
    ("target", "text"), [("..", "cycle"), ("../other", "cycle"), ("../loop", "cycle"), ("../none", "points to nothing")]
)
def test_follow_refuses_cycles_and_broken_links(tmp_path: Path, target: str, text: str) -> None:
    make(tmp_path, {"data": {"out": Symlink(target)}, "other": {"back": Symlink("../data")}, "loop": Symlink("loop")})
    with pytest.raises(ContentInvalid, match=text):
        moved(tmp_path / "data", tmp_path, links="follow")


def test_keep_warns_that_get_refuses_outside_links(tmp_path: Path) -> None:
    warnings = []
    add_path(make(tmp_path, {"out": Symlink("/x")}), selection=Selection(links="keep", warn=warnings.append))
    assert ["`get` refuses" in each for each in warnings] == [True]


def test_hidden_entries_are_named_in_one_warning(tmp_path: Path) -> None:
    folder = make(tmp_path / "data", {".git": {"config": ""}, "sub": {f".{number:02}": "" for number in range(12)}})
    arrived, [warning] = moved(folder, tmp_path)
    assert arrived == {"sub": {}}
    assert all(text in warning for text in ("13 hidden entries", "data/.git", "sub/.00", "and 3 more", "--hidden"))


async def test_put_has_the_options_of_the_command(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    make(tmp_path, {"far": "far", "data": {".zarray": "{}", "out": Symlink("../far")}})
    async with Node("memory://lab", content=tmp_path / "store") as node:
        only = await node.content.put(tmp_path / "data", hidden=True, links="follow", only_hash=True)
        assert not list(node.content_door.station().store().trees())
        assert await node.content.put(tmp_path / "data", hidden=True, links="follow") == only
        assert "left out" not in caplog.text
        await node.content.save(only, tmp_path / "copy")
        assert await node.content.ls(await node.content.put(tmp_path / "data")) == []
        with pytest.raises(ConfigurationError, match="'auto', 'follow' or 'keep'"):
            await node.content.put(tmp_path / "data", links="yes")
    assert read(tmp_path / "copy") == {".zarray": "{}", "out": "far"}
    assert "data/.zarray" in caplog.text
    assert "data/out" in caplog.text


def test_a_missing_blob_is_reported_as_missing(tmp_path: Path) -> None:
    arrived, [warning] = moved(cache(tmp_path, {"model": Symlink("../../blobs/gone")}), tmp_path)
    assert (arrived, "points to nothing" in warning) == ({}, True)


async def test_the_store_is_left_out_of_a_folder_that_contains_it(tmp_path: Path, caplog) -> None:
    project = make(tmp_path / "project", {"code": "public"})
    (project / "again").symlink_to("store")
    async with Node("memory://links", content=project / "store") as node:
        await node.content.put(b"private")
        cid = await node.content.put(project, public=True, links="follow")
        assert [(entry.name, entry.kind) for entry in await node.content.ls(cid)] == [
            ("again", "link"),
            ("code", "file"),
        ]
        assert await node.content.put(project, only_hash=True) == cid
        with pytest.raises(ContentInvalid, match="is the content store itself"):
            await node.content.put(project / "again")
    assert "which is the content store itself" in caplog.text
