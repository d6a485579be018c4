// State shared by the viewer's modules.
//
// Points are { x, y } in video pixels, with pixel centers at half-integers. Queries are [t, y, x].

/** Return the state of a pane, which shows one source of one run. */
export function initialPaneState() {
  return {
    run: "", // name of the open run
    source: "auto", // one of info.sources
    preferredSource: "auto", // the source that the user has chosen, which the run may lack for now
    revision: null, // state of the run that the tracks show, or null if they may be out of date
    info: null, // run metadata; see RunApi.info in api.py
    images: null, // FrameCache of the run
    notice: null, // { kind: "loading", "empty" or "error", text }, shown instead of the video
    times: [], // time of each frame on the timeline; see timeline.js
    frame: 0, // index of the displayed frame
    storedTracks: [], // tracks of the queries that were saved with the run
    userTracks: [], // the listed tracks; see queries.js
    selected: [], // the userTracks of the selection
  };
}

/** Return the part of the state that is reset when another run is opened. */
export function initialRunState() {
  return {
    ...initialPaneState(),
    timeline: [], // times of the frames of all panes, in order
    step: 0, // index into timeline
    playbackRate: 0, // 0 is paused; negative rates play in reverse
    runTracks: [], // tracks of the run's saved queries, and those with an edit
    // The clicked points, as { query, track }. The track is undefined until it has arrived, and null
    // while it is rejected.
    points: [],
    unlisted: [], // lists of the queries that were cleared or replaced, oldest first
    selection: { queries: [], isBox: false }, // see selection.js
    drawnStep: 0, // the step on screen, which can lag behind during playback
    reviewed: new Map(), // ranges of frames that "Review next" has shown, by formatted query
  };
}

/** The state is also the main pane, which the sidebar describes and all edits apply to. */
export const state = {
  ...initialRunState(),
  comparison: null, // second pane; see comparison.js
  mode: "tracks", // "tracks", "paint" or "mask"
  showMarkers: true,
  pointer: null, // position of the mouse
  cursor: null, // position of the keyboard cursor
  drag: null, // mouse gesture in progress; see pointer.js
  needsRedraw: true,
};

/** Return the panes whose run is open. */
export const openPanes = () => [state, state.comparison].filter((pane) => pane?.info);

export function requestRedraw() {
  state.needsRedraw = true;
}
