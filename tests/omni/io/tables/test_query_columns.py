"""Each column and unit of a query table is used or refused, and harmless ones are left alone."""

import io
import pickle
import zipfile

import numpy as np
import pytest
import tifffile

from omni.config import DataConfig
from omni.errors import OmniError
from omni.io.tracks.queries import read_queries, read_valid_queries
from omni.io.video.source import open_video

POINTS = [[0, 20, 60], [2, 50, 32]]
FRAMES = np.zeros((6, 72, 96), np.uint8)

TRACKMATE = """\
LABEL,ID,TRACK_ID,QUALITY,POSITION_X,POSITION_Y,POSITION_Z,POSITION_T,FRAME,RADIUS,MEAN_CH1
Label,Spot ID,Track ID,Quality,X,Y,Z,T,Frame,Radius,Mean intensity ch1
Label,Spot ID,Track ID,Quality,X,Y,Z,T,Frame,R,Mean ch1
,,,(quality),(micron),(micron),(micron),(sec),,(micron),(counts)
ID7,7,0,5.5,14.875,4.875,0.0,0.0,0,1.5,90
ID9,9,,4.5,7.875,12.375,0.0,120.0,2,1.5,80
"""
"""Pixel centers are at integers, and a pixel has 0.25 micrometers."""

IMAGEJ_MICROMETERS = " ,Area,X,Y,Slice\n1,0,15,5,1\n2,0,8,12.5,3\n"
IMAGEJ_PIXELS = " ,Area,X,Y,Slice\n1,0,60,20,1\n2,0,32,50,3\n"


def imagej(resolution=(4, 4), **metadata):
    return {"imagej": True, "resolution": resolution, "metadata": {"axes": "TYX"} | metadata}


def ome(**metadata):
    return {"ome": True, "metadata": {"axes": "TYX"} | metadata}


CALIBRATED = imagej(unit="micron", finterval=0.04)
TIMED = imagej((1, 1), finterval=0.04)


@pytest.fixture
def read(tmp_path):
    def read_for(text, stack=TIMED, **selection):
        """Read a table for a stack with these options of tifffile, or for a path."""
        path = stack
        if isinstance(stack, dict):
            tifffile.imwrite(path := tmp_path / "a.tif", FRAMES, photometric="minisblack", **stack)
        video = open_video(path, DataConfig(**selection))
        (tmp_path / "q.csv").write_text(text, encoding="utf-8")
        points, _ = read_valid_queries(tmp_path / "q.csv", video.timeline, video.region(72), video)
        return points.astype(float).round(3).tolist()

    return read_for


@pytest.fixture
def sequence(tmp_path):
    (tmp_path / "frames").mkdir()
    for t, frame in enumerate(FRAMES):
        tifffile.imwrite(tmp_path / f"frames/f{t + 11}.tif", frame, **imagej(unit="um", axes="YX"))
    return tmp_path / "frames"


def add_column(title, first, second):
    return f"t,y,x,{title}\n0,20,60,{first}\n2,50,32,{second}\n"


@pytest.mark.parametrize(
    "column",
    [
        *[(title, 1, 2) for title in ("area", "Mean", "Min", "likelihood", "depth", "Width", "id")],
        *[(title, 7, 5) for title in ("XM", "BX", "x_min", "x (mm)", "area (µm^2)", "speed_mm_s")],
        ("comment", '"left, then right"', "see b.mp4 too"),
        ("label", "nose", "tail"),
        ("name", "a.mp4", "b.mp4"),
        ("timestamp", 1700000099, 1700000001),
        ("time", "12:30:05", "12:29:00"),
        ("z", "3", "3.0"),
        ("Channel", "GFP", "GFP"),
        ("slice", 5, 5),
        ("slice", 1, 3),
        ("frame", 0, 2),
        ("frame", "", 2),
        ("time_s", 10.5, 10.6),
        ("video", "a.mp4", "a.mp4"),
        ("image", "frames/img001.png", "frames/img003.png"),
        ("unit", "px", "pixels"),
        ("unit", 4, 7),
        ("scale", 1, 1.0),
        ("x_offset", 0, 0),
        ("x_px", 60, 32),
        ("image_width", 96, 96),
        ("TID", 1, 1),
        ("sex", "m", "m"),
        ("code", "mm", "ab"),
        ("origin", "manual", "top left"),
        ("normalized", "False", 0),
        ("start_frame", 0, 2),
        ("radius,radius_unit", "3,um", "4,um"),
    ],
)
def test_harmless_columns_change_nothing(read, column):
    assert read(add_column(*column), CALIBRATED) == POINTS


@pytest.mark.parametrize(
    ("column", "message"),
    [
        (("z", 3, 4), "several focal planes or channels.*z is '3', '4'"),
        (("Z (µm)", 0.5, 1), "several focal planes"),
        (("Ch", 1, 2), "channels.*ch is"),
        (("slice", 4, 5), "row 2: t 0 and slice 4.*focal planes"),
        (("Frame", 1, 3), "row 2: t 0 and frame 1 are not the same frame"),
        (("frame_idx", 0, 3), "row 3: t 2 and frame_idx 3"),
        (("time", 0, 4), "row 3: t 2 and time 4"),
        (("seconds", 0.5, 0.1), "not the same frame"),
        (("frame_offset", 2, 2), "frame_offset"),
        (("video", "a", "b"), "several videos.*video is 'a', 'b'"),
        (("camera_id", 0, 1), "several videos"),
        (("taken from", "D:/1/a.MP4", "D:/2/a.MP4"), "several videos"),
        (("file", "cells1.tif", "cells2.tif"), "several videos"),
        (("image", "left_1.png", "right_3.png"), "several videos"),
        (("unit", "mm", "mm"), "unit mm.*column pixel_size"),
        (("unit", "mm", "px"), "units 'mm' and 'px'"),
        (("units", "normalized", "normalized"), "'normalized' as a unit"),
        (("pixel_size", 0.5, 0.5), "whether the column pixel_size"),
        (("um_per_px", 0.5, 0.5), "whether the column um_per_px"),
        (("coord_units", "microns", "microns"), "unit micron in its column coord_units"),
        (("Einheit", "µm", "µm"), "in its column einheit"),
        (("clock_unit", "s", "s"), r"t \(s\) or t \(frames\)"),
        (("origin", "bottom-left", "bottom-left"), "column origin"),
        (("normalized", "TRUE", "TRUE"), "column normalized"),
        (("roi_x", 10, 10), "whether the column roi_x"),
        (("mpp", 0.5, 0.5), "whether the column mpp"),
        (("start_frame", 2, 2), "start_frame has been added"),
        (("crop_x", 8, 8), "whether the column crop_x"),
        (("x_px", 120, 64), "several columns x, x and x_px"),
        (("image_width", 192, 192), "row 2: image_width is 192, but the video is 96x72"),
    ],
)
def test_a_column_that_contradicts_the_plain_reading_is_refused(read, column, message):
    with pytest.raises(OmniError, match=message):
        read(add_column(*column))


@pytest.mark.parametrize(
    "text",
    [
        "index,axis-0,axis-1,axis-2,axis-3\n0,0,3,19.5,59.5\n1,2,3,49.5,31.5\n",
        "index,axis-0,axis-1,axis-2,axis-3,axis-4\n0,0,1,3,19.5,59.5\n1,2,1,3,49.5,31.5\n",
        "index,axis-0,axis-1,axis-2,t,y,x\n0,0,19.5,59.5,0,20,60\n1,2,49.5,31.5,2,50,32\n",
        " ,X,Y,Ch,Slice,Frame\n1,15,5,2,4,1\n2,8,12.5,2,4,3\n",
        " ,Label,X,Y,Slice\n1,a.tif:0001-0020:1,15,5,1\n2,a.tif:0003-0050:3,8,12.5,3\n",
        " ,X (px),Y (px),Slice\n1,60,20,1\n2,32,50,3\n",
        " ,X,Y,t\n1,15,5,0\n2,8,12.5,2\n",
        " ,X,Y,Slice,pixel_size\n1,30,10,1,0.5\n2,16,25,3,0.5\n",
        TRACKMATE,
        TRACKMATE.replace(",", "\t"),
        TRACKMATE.partition("\n")[2],
        "\n".join(TRACKMATE.splitlines()[k] for k in (0, 4, 5)),  # before version 7
        "t [frames],y [px],x [px]\n0,20,60\n2,50,32\n",
        "t,y,x\nframe,pixels,pixels\n0,20,60\n2,50,32\n",
        "t,Y (µm),X (µm)\n0,5,15\n2,12.5,8\n",
        "t,y_nm,x_nm\n0,5000,15000\n2,12500,8000\n",
        "t,y,x,unit\n0,5,15,µm\n2,12.5,8,um\n",
        "t,y_mm,x_mm,y_px,x_px\n0,1,3,20,60\n2,2.5,1.6,50,32\n",
        "t,y/mm,x/mm,pixel size (µm)\n0,2,6,100\n2,5,3.2,100\n",
        "time (s),y,x\n0,20,60\n0.08,50,32\n",
        "seconds,frame,y,x\n0,1,20,60\n0.083,3,50,32\n",
        "t,y,x\nms,um,um\n0,5,15\n80,12.5,8\n",
        "t,y,x,time_unit\n0,20,60,ms\n80,50,32,ms\n",
        "Exposure time (ms): 20\nt,y,x\n0,20,60\n2,50,32\n",
        "Positions in pixels, 0.25 µm each\nt,y,x\n0,20,60\n2,50,32\n",
    ],
)
def test_other_layouts_and_units_give_the_same_points(read, text):
    assert read(text, CALIBRATED) == POINTS


@pytest.mark.parametrize(
    ("text", "stack", "message"),
    [
        ("axis-0,axis-1,axis-2,axis-3\n0,3,20,60\n0,4,50,32\n", TIMED, "planes.*axis-1"),
        ("index,axis-0,axis-1\n0,20,60\n", TIMED, "needs a header"),
        (" ,X,Y,Slice,Frame\n1,9,9,1,1\n2,9,9,2,1\n", TIMED, "focal planes"),
        (" ,Label,X,Y,Slice\n1,a:1,9,9,1\n2,b:1,9,9,1\n", TIMED, "label is 'a', 'b'"),
        (" ,X,Y,Slice\n1,9,9,0\n", TIMED, "row 2: slice 0.*ImageJ counts from 1"),
        (
            " ,Label,X,Y,Slice\n1,,9,9,1\n2,Mean,9,9,1\n3,SD,0,0,1\n4,Min,9,9,1\n5,Max,9,9,1\n",
            TIMED,
            "row 3: ImageJ's summary",
        ),
        (IMAGEJ_PIXELS, CALIBRATED, r"row 2: .*calibration of 0.25 micron.*X \(px\)"),
        (TRACKMATE, TIMED, "unit micron.*pixel_size"),
        (TRACKMATE.replace("12.375,0.0", "12.375,2.0"), CALIBRATED, "position_z"),
        ("Position X,Position Y,Unit,Time\n5,5,µm,1\n", CALIBRATED, "needs a header"),
        ("t,y (%),x (%)\n0,20,60\n", TIMED, "'%' as a unit"),
        ("t,y (mm),x (px)\n0,20,60\n", TIMED, "x in px, but y in mm"),
        ("t,y (mm),x (mm)\n,px,px\n0,20,60\n", TIMED, "units 'mm' and 'px'"),
        ("# Units: mm\nt,y,x\n0,20,60\n", TIMED, r"unit mm above.*x \(mm\)"),
        ("t in seconds\nt,y,x\n0,20,60\n", TIMED, r"t \(seconds\)"),
        ("t (s),y,x\n0,20,60\n", {}, "no frame rate.*data.fps"),
        ("t (beats),y,x\n0,20,60\n", TIMED, "unit 'beats'"),
        ("t (s),y,x\n0.06,20,60\n", TIMED, "between two frames, at 25"),
        ("t (s),y,x\n3,20,60\n", TIMED, "0 to 0.2 s"),
        ("t (s),frame,y,x\n0.08,5,20,60\n", TIMED, "not the same frame"),
        ("time,y,x\n0.5,20,60\n", {}, r"row 2: time is 0.5.*time \(s\)"),
        ("t,y,x\n0,20,60\n0.08,50,32\n", TIMED, r"row 3: t is 0.08.*t \(frames\)"),
        ("track,frame,x,y,time,video\n0,0,9,9,0,a\n0,0,9,9,0,b\n", TIMED, "several videos"),
        ("time,frame,y,x\n0,0,20,60\n0,2,50,32\n", TIMED, "not the same frame"),
    ],
)
def test_what_cannot_be_converted_is_refused_with_its_cause(read, text, stack, message):
    with pytest.raises(OmniError, match=message):
        read(text, stack)


@pytest.mark.parametrize(("title", "t"), [("t", 0.5), ("t", 1.3), ("t (frames)", 0.08)])
def test_fractional_frames_stay_frames(read, title, t):
    assert read(f"{title},y,x\n{t},20,60\n") == [[t, 20, 60]]


@pytest.mark.parametrize(
    ("stack", "text"),
    [
        (CALIBRATED, IMAGEJ_MICROMETERS),
        (imagej(unit="\\u00B5m"), "t,y (mm),x (mm)\n0,0.005,0.015\n2,0.0125,0.008\n"),
        (imagej(unit="furlong"), IMAGEJ_MICROMETERS),
        (imagej((4, 2), unit="mm"), " ,X,Y,Slice\n1,15,10,1\n2,8,25,3\n"),
        (imagej(unit="um", xorigin=40, yorigin=4), " ,X,Y,Slice\n1,5,4,1\n2,-2,11.5,3\n"),
        (ome(PhysicalSizeX=0.25, PhysicalSizeY=0.25), IMAGEJ_MICROMETERS),
        (ome(PhysicalSizeX=250, PhysicalSizeXUnit="nm"), IMAGEJ_MICROMETERS),
        ({"resolution": (4e4, 4e4), "resolutionunit": "CENTIMETER"}, IMAGEJ_MICROMETERS),
        ({"resolution": (100, 100)}, " ,X,Y,Slice\n1,0.6,0.2,1\n2,0.32,0.5,3\n"),
        ({"resolution": (300, 300)}, IMAGEJ_PIXELS),
        ({"resolution": (72, 72)}, IMAGEJ_PIXELS),
        ({}, IMAGEJ_PIXELS),
        (ome(), IMAGEJ_PIXELS),
        (TIMED, IMAGEJ_PIXELS),
    ],
)
def test_imagej_measures_in_the_unit_of_the_stack(read, stack, text):
    assert read(text, stack) == POINTS


def test_an_image_sequence_has_a_calibration_and_named_frames(read, sequence):
    assert read(IMAGEJ_MICROMETERS, sequence) == POINTS
    assert read(add_column("file", "f11.tif", "f13.tif"), sequence) == POINTS
    assert read(add_column("frame", 11, 13), sequence) == POINTS
    with pytest.raises(OmniError, match="row 3: file 'f14.tif' is the processed frame 3"):
        read(add_column("file", "f11.tif", "f14.tif"), sequence)


@pytest.mark.parametrize(
    ("text", "t"),
    [
        ("t,y,x\n1,20,60\n", 1),
        ("t,frame,y,x\n1,3,20,60\n", 1),
        (" ,X,Y,Slice\n1,60,20,6\n", 2),
        ("axis-0,axis-1,axis-2\n3,19.5,59.5\n", 1),
        ("POSITION_X,POSITION_Y,FRAME\n59.5,19.5,3\n", 1),
        ("time (ms),y,x\n201,20,60\n", 2),
        (" ,X,Y,Slice\n1,60,20,3\n", None),
        ("time (ms),y,x\n80,20,60\n", None),
    ],
)
def test_other_programs_count_all_frames_of_the_file(read, text, t):
    if t is None:
        with pytest.raises(OmniError, match="processed frames, 1 to 5 in steps of 2"):
            read(text, start=1, stride=2)
    else:
        assert read(text, start=1, stride=2) == [[t, 20, 60]]


def test_a_given_rate_converts_seconds(read):
    assert read("t (s),y,x\n0.3,20,60\n", {}, fps=10) == [[3, 20, 60]]


def test_each_row_of_an_export_keeps_its_own_frame(read):
    text = "track,frame,x,y,time,seconds,file\n0,0,60,20,0,0,a.tif\n1,2,32,50,0,0.08,b.tif\n"
    assert read(text) == POINTS


def make_archive(name):
    with zipfile.ZipFile(file := io.BytesIO(), "w") as archive:
        archive.writestr(name, "content")
    return file.getvalue()


@pytest.mark.parametrize(
    ("name", "content", "kind"),
    [
        ("spots.xml", b'<?xml version="1.0"?>\n<TrackMate version="7">', "XML"),
        ("tracks.xml", b'<Tracks><particle><detection t="0" x="6" y="2"/>', "XML"),
        ("labels.slp", b"\x89HDF\r\n\x1a\n\0\0", "HDF5"),
        ("points.json", b'{\n "points": []}', "JSON"),
        ("points.xlsx", make_archive("[Content_Types].xml"), "workbook"),
        ("renamed.csv", make_archive("xl/workbook.xml"), "workbook"),
        ("RoiSet.zip", make_archive("0001-0020.roi"), "ImageJ"),
        ("points.zip", make_archive("points.csv"), "ZIP"),
        ("points.npy", b"\x93NUMPY\x01\0", "NumPy array"),
        ("points.pkl", pickle.dumps([1]), "pickle"),
        ("clip.png", b"\x89PNG\r\n\x1a\n\0\0\0\rIHDR", "not text"),
    ],
)
def test_other_formats_are_named(tmp_path, name, content, kind):
    (tmp_path / name).write_bytes(content)
    with pytest.raises(OmniError, match=f"{kind}.*CSV table"):
        read_queries(tmp_path / name)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16", "utf-32"])
def test_content_decides_between_table_and_arrays(tmp_path, encoding):
    (tmp_path / "Results.xls").write_text(IMAGEJ_PIXELS.replace(",", "\t"), encoding=encoding)
    with open(tmp_path / "points.dat", "wb") as file:
        np.savez(file, query_points=POINTS)
    for name in "Results.xls", "points.dat":
        assert read_queries(tmp_path / name)[0].tolist() == POINTS
