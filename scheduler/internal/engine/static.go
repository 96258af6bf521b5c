package engine

// StaticResult is the outcome of the static filters for one spec on one node, as a set of flags.
type StaticResult uint8

// The flags of a StaticResult.
const (
	PassesStatic    StaticResult = 1 << iota // all static filters pass
	MatchesAffinity                          // the node selector and node affinity match
	ToleratesTaints                          // all taints are tolerated
	resultCached
)

// maxStaticCaches limits how many static caches hold results. Each costs one byte per node.
const maxStaticCaches = 512

// staticCache holds the static filter results of all specs with one StaticKey. Results are cached only if several specs
// share them, which is not so for DaemonSet pods, for example.
type staticCache struct {
	specs   int
	results []StaticResult // by slot; 0: not computed
}

// staticResult returns the outcome of the static filters for a spec on slot i.
func (e *Engine) staticResult(sp *Spec, i int) StaticResult {
	g := sp.staticCache
	if g == nil || g.specs < 2 {
		return e.slots[i].Static.CheckStatic(sp)
	}

	if len(g.results) < len(e.slots) {
		if g.results == nil {
			if len(e.filledStaticCaches) >= maxStaticCaches {
				for o := range e.filledStaticCaches {
					o.results = nil
				}
				clear(e.filledStaticCaches)
			}
			e.filledStaticCaches[g] = struct{}{}
		}

		g.results = growTo(g.results, len(e.slots))
	}

	if g.results[i] == 0 {
		g.results[i] = resultCached | e.slots[i].Static.CheckStatic(sp)
	}

	return g.results[i]
}

// invalidateStaticResults clears the cached results for a slot whose node has changed.
func (e *Engine) invalidateStaticResults(slot int) {
	for g := range e.filledStaticCaches {
		if slot < len(g.results) {
			g.results[slot] = 0
		}
	}
}

// retainStaticCache attaches a spec to the cache for its StaticKey.
func (e *Engine) retainStaticCache(sp *Spec) {
	g := e.staticCaches[sp.StaticKey]
	if g == nil {
		g = &staticCache{}
		e.staticCaches[sp.StaticKey] = g
	}
	g.specs++
	sp.staticCache = g
}

// releaseStaticCache reverses retainStaticCache.
func (e *Engine) releaseStaticCache(sp *Spec) {
	g := sp.staticCache
	sp.staticCache = nil
	g.specs--
	if g.specs == 0 {
		delete(e.filledStaticCaches, g)
		g.results = nil
		delete(e.staticCaches, sp.StaticKey)
	}
}

// StaticFilter is the caller's part of filtering and scoring a node: everything that does not depend on the node's
// pods.
type StaticFilter interface {
	CheckStatic(*Spec) StaticResult // runs the static filters
	StaticRefusals(*Spec) []Refusal // lists all static filter failures, in order
	StaticPenalty(*Spec) int32      // scores soft taints and preferred node affinity
	CheckVolumes(*Spec) Refusal     // checks that the node can reach the pod's volumes
}
