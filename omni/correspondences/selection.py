"""dev"""
import numpy as np
from scipy.ndimage import gaussian_filter1d, uniform_filter1d

from omni.correspondences.flow.chaining import *
from omni.correspondences.interface import *
from omni.geometry.coords import *
from omni.geometry.frame_weights import *

P = dict(wrong=2.5, cap=2.5, dev=0.0, bias=0.0, small=0.8, lv=(0, .05, .6, 1), ss=0.5, res=1.5, out=0, es=0, pw=4, nostatic=0, flat=1, cw=2.5, sw=2.5, K=2)
CACHE = None
def gather(scene, queries):
    size, rows, times = scene.store.size, np.arange(len(queries)), np.arange(scene.store.num_frames)
    scale = tolerance_scale(size)
    chains = chain_flows(scene.flow_graph, queries.frames, queries.xy)
    level, sigma = chains.level.T.copy(), chains.sigma.T.clip(MIN_SIGMA_PX, 20 * scale).copy()
    chain, strict = complete_chains(chains, scene.camera), level == STRICT
    rec = scene.reconstruction
    points = rec.propose_points(queries, chain, strict, sigma / scale)
    probes = sample_weighted_frames(scene.camera.weights, 12)
    paths = rec.reproject(points, probes)
    cost = np.where(inside(paths, size), np.minimum(scene.appearance.compare(queries, paths, probes), 2.5), 1.75).mean(2)
    st = strict[:, None, probes]
    cost += (np.minimum(length(paths - chain[:, None, probes]) / 2 / scale, 1) * st).sum(2) / (st.sum(2) + .5)
    best = 1 + cost[:, 1:].argsort(1)[:, :1]
    static = rec.reproject(np.concatenate([points[:, :1], points[rows[:, None], best]], 1), times)
    paths = np.concatenate([chain[:, None], static, np.broadcast_to(queries.xy[:, None, None], chain[:, None].shape)], 1)
    error = scene.appearance.compare(queries, paths, times)
    w = frame_weights(paths.swapaxes(1, 2), size)[:, None]
    return level, sigma, paths, error, w, scene.is_flat(queries.frames, queries.xy), inside(paths, size), length(paths - chain[:, None]) / scale

def select_tracks(scene, queries):
    if CACHE is None: return rule(scene, queries, *gather(scene, queries))
    key = scene.store.folder, scene.store.num_frames, queries.xy.tobytes()
    if key not in CACHE: CACHE[key] = gather(scene, queries)
    return rule(scene, queries, *CACHE[key])
exec(open('/tmp/rule.py').read())
