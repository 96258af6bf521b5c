package scenarios

import (
	"encoding/json"
	"math"
	"slices"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// TestCheckerFindsViolations injects each kind of violation into valid histories. The checker must find them all.
func TestCheckerFindsViolations(t *testing.T) {
	scale.Gate(t)

	good := map[int64][]byte{}
	goodHistory := func(seed int64) []byte {
		if good[seed] != nil {
			return good[seed]
		}

		h := runScenario(t, seed, faultPlan(seed))
		if wrong, _ := h.check(checkTimeout); len(wrong) > 0 {
			t.Fatalf("the history is not good to begin with: %q", wrong)
		}

		b, err := json.Marshal(h)
		if err != nil {
			t.Fatal(err)
		}

		good[seed] = b
		return b
	}

	// Each function injects its violation at the nth possible place, and reports whether that place exists.
	spoil := map[string]func(h *history, n int) bool{
		"a read returns what was overwritten and acknowledged before it began": func(h *history, n int) bool {
			for i, o := range h.Ops {
				if o.In.Say != "Get" {
					continue
				}

				for _, w := range h.Ops { // an older put of the key, followed by a newer one, before the read
					for _, x := range h.Ops {
						if w.In.Say == "Put" && x.In.Say == "Put" && !w.Out.Unknown && !x.Out.Unknown &&
							w.In.Then[0].Key == o.In.Read[0] &&
							x.In.Then[0].Key == o.In.Read[0] && w.Return < x.Call && x.Return < o.Call &&
							w.Return > 0 && x.Return > 0 {
							n--
							if n < 0 {
								h.Ops[i].Out.Seen = []cell{{Val: w.In.Then[0].Val, Mod: w.Out.Rev, Count: 1}}
								return true
							}
						}
					}
				}
			}

			return false
		},
		"an acknowledged write is nowhere": func(h *history, n int) bool {
			oldest, _ := h.revisionRange()
			for _, o := range h.Ops {
				if o.In.Say != "Put" || o.Out.Rev <= oldest+1 {
					continue
				}

				n--
				if n < 0 {
					for _, c := range h.Final {
						for i := range c.States {
							if k := o.In.Then[0]; c.States[i][k.Key].Val == k.Val {
								c.States[i][k.Key] = c.States[o.Out.Rev-1-c.Oldest][k.Key]
							}
						}
					}
					return true
				}
			}

			return false
		},
		"a write is applied twice": func(h *history, n int) bool {
			oldest, newest := h.revisionRange()
			for _, o := range h.Ops {
				if o.In.Say != "Put" || o.Out.Rev <= oldest || o.Out.Rev == newest {
					continue
				}

				n--
				if n < 0 {
					for _, c := range h.Final {
						last := &c.States[len(c.States)-1][o.In.Then[0].Key]
						*last = cell{Val: o.In.Then[0].Val, Mod: newest, Count: last.Count + 1}
					}
					return true
				}
			}

			return false
		},
		"a write that was said to have failed was applied": func(h *history, n int) bool {
			oldest, _ := h.revisionRange()
			for i, o := range h.Ops {
				if o.In.Say == "Put" && o.Out.Rev > oldest {
					n--
					if n < 0 {
						h.Never = append(h.Never, o.In.Then[0].Val)
						h.Ops = slices.Delete(h.Ops, i, i+1)
						return true
					}
				}
			}

			return false
		},
		"a condition that did not hold let a write through": func(h *history, n int) bool {
			for i, o := range h.Ops {
				if len(o.In.If) > 0 && !o.Out.Unknown && !o.Out.No && !o.Out.NoLease {
					n--
					if n < 0 {
						h.Ops[i].In.If = []cond{{Key: o.In.If[0].Key, Want: 77}}
						return true
					}
				}
			}

			return false
		},
		"a key outlives its lease": func(h *history, n int) bool {
			for _, o := range h.Ops {
				if o.In.Say != "Put on lease" || o.Out.Unknown || o.Out.NoLease {
					continue
				}

				for _, e := range h.Ops {
					if e.In.Kind == end && e.In.Lease == o.In.Then[0].Lease && e.Return > 0 && e.Call > o.Return {
						n--
						if n < 0 {
							w := o.In.Then[0]
							h.Ops = append(h.Ops, operation{
								Call:   e.Return + 1,
								Return: e.Return + 1,
								In:     request{Kind: txn, Read: []int{w.Key}},
								Out:    answer{Seen: []cell{{Val: w.Val, Mod: o.Out.Rev, Count: 1, Lease: w.Lease}}},
							})
							return true
						}
					}
				}
			}

			return false
		},
		"a watch leaves a change out": func(h *history, n int) bool {
			oldest, _ := h.revisionRange()
			for i, w := range h.Watch {
				at := uint64(0)
				for j, e := range w.Events {
					if e.Op == "Synced" {
						at = e.Rev
					}

					later := slices.ContainsFunc(w.Events[j+1:], func(e watchEvent) bool { return e.Op == "Progress" })
					if at > oldest && later && e.Op == "Put" && e.Rev > at {
						n--
						if n < 0 {
							h.Watch[i].Events = slices.Delete(w.Events, j, j+1)
							return true
						}
					}
				}
			}

			return false
		},
		"a history tells a wrong value before": func(h *history, n int) bool {
			for i, w := range h.Watch {
				for j, e := range w.Events {
					if e.Prev != nil {
						n--
						if n < 0 {
							h.Watch[i].Events[j].Prev = &cell{Val: 78}
							return true
						}
					}
				}
			}

			return false
		},
		"a snapshot of a watch lacks a key": func(h *history, n int) bool {
			oldest, _ := h.revisionRange()
			for i, w := range h.Watch {
				for j, e := range w.Events {
					if j > 0 && e.Op == "Synced" && e.Rev >= oldest && w.Events[j-1].Op == "Put" {
						n--
						if n < 0 {
							h.Watch[i].Events = slices.Delete(w.Events, j-1, j)
							return true
						}
					}
				}
			}

			return false
		},
		"a node's own copy goes back": func(h *history, n int) bool {
			oldest, _ := h.revisionRange()
			for i, l := range h.Local {
				for j := 1; j < len(l.Reads); j++ {
					if newestOf(l.Reads[j-1]) > oldest && newestOf(l.Reads[j]) > newestOf(l.Reads[j-1]) {
						n--
						if n < 0 {
							h.Local[i].Reads[j-1], h.Local[i].Reads[j] = l.Reads[j], l.Reads[j-1]
							return true
						}
					}
				}
			}

			return false
		},
		"two nodes differ": func(h *history, n int) bool {
			c := h.Final[len(h.Final)-1]
			if n >= len(c.States) {
				return false
			}
			c.States[n][1].Val++
			return true
		},
	}

	for what, f := range spoil {
		places := 0
		for _, seed := range []int64{4, 8, 1} { // none that compacts
			if places >= scale.ForRace(math.MaxInt, 1) {
				break
			}

			for n := range min(scale.N(3), 3) {
				h := &history{}
				if err := json.Unmarshal(goodHistory(seed), h); err != nil {
					t.Fatal(err)
				}

				if !f(h, n) {
					break
				}

				places++
				if wrong, _ := h.check(time.Second / 10); len(wrong) == 0 {
					t.Errorf("%s: not found (seed %d, place %d)", what, h.Seed, n)
				}
			}
		}

		if places == 0 {
			t.Errorf("%s: the histories have no place for that", what)
		}
	}
}
