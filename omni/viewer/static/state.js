// State shared by the viewer's modules.
//
// Points are { x, y } in video pixels, with pixel centers at half-integers. Queries are [t, y, x].

/** Return the part of the state that is reset when another run is opened. */
export function initialRunState() {
  return {
    run: "", // name of the open run
    info: null, // run metadata; see RunApi.info in api.py
    images: null, // FrameCache of the run
    frame: 0,
    playbackRate: 0, // 0 is paused; negative rates play in reverse
    storedTracks: [], // tracks that were saved with the run
    queries: [], // the user's queries, including rejected ones, which undo can restore
    userTracks: [], // tracks of those queries, listed in the sidebar
    selected: [], // subset of userTracks
    reviewed: new Set(), // track segments that "Review next" has already shown
  };
}

export const state = {
  ...initialRunState(),
  mode: "tracks", // "tracks", "paint" or "mask"
  showMarkers: true,
  pointer: null, // position of the mouse
  cursor: null, // position of the keyboard cursor
  drag: null, // mouse gesture in progress; see pointer.js
  needsRedraw: true,
};

export function requestRedraw() {
  state.needsRedraw = true;
}
