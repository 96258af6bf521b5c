package client_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
)

func keysOf(tx *raftstore.Tx, keys raftstore.Range) (found []string) {
	for kv := range tx.Range(keys) {
		found = append(found, kv.Key)
	}
	return found
}

// The function reads own/0001 to own/0003, of which it has deleted one, and then outlasts the history.
func TestSlowUpdateRunsAgainOnlyIfItsReadsHaveChanged(t *testing.T) {
	for name, c := range map[string]struct {
		change func(*lab)
		runs   int
	}{
		"nothing":             {func(*lab) {}, 1},
		"beyond the limit":    {func(l *lab) { l.deleteOwn(4); l.putOwn(9, 1) }, 1},
		"came and went":       {func(l *lab) { l.putOwn(0, 1); l.deleteOwn(0) }, 1},
		"put":                 {func(l *lab) { l.putOwn(1, 1) }, 2},
		"created":             {func(l *lab) { l.putOwn(0, 1) }, 2},
		"deleted":             {func(l *lab) { l.deleteOwn(3) }, 2},
		"hidden key deleted":  {func(l *lab) { l.deleteOwn(2) }, 2},
		"created and deleted": {func(l *lab) { l.putOwn(0, 1); l.deleteOwn(1) }, 2},
		"single key":          {func(l *lab) { must(l.Leader().Put(l.ctx, "single", nil)) }, 2},
	} {
		for _, readsOn := range []bool{false, true} {
			t.Run(fmt.Sprint(name, ", reads on: ", readsOn), func(t *testing.T) {
				atEachPlace(t, func(l *lab, s calls) {
					l.fillOwn(6, 1)
					l.deleteOwn(0)

					runs := 0
					must(s.Update(l.ctx, func(tx *raftstore.Tx) error {
						runs++
						tx.Delete(ownKey(2))
						found := keysOf(tx, raftstore.Range{Prefix: ownKeys.Prefix, Limit: 2})
						keysOf(tx, raftstore.Range{Prefix: "empty/"})
						_, _ = tx.Get("single")
						if runs == 1 {
							c.change(l)
						}

						l.outlastHistory()
						if readsOn {
							_, _ = tx.Get("later")
							l.outlastHistory()
							keysOf(tx, raftstore.Range{Prefix: "later/"})
						}

						tx.Put("found", fmt.Append(nil, found))
						return nil
					}))

					if _, err := s.Get(l.ctx, "found"); err != nil || runs != c.runs {
						l.Errorf("%d runs, want %d: %v", runs, c.runs, err)
					}
				})
			})
		}
	}
}

// The loop has been sent a key that changes before the loop gets to it. The function must not see both revisions.
func TestUpdateThatMovesWithinALoopReadsOneRevision(t *testing.T) {
	inLab(t, 1, func(l *lab) {
		l.fillOwn(3, 1)
		var sizes []int
		must(l.connectTo("n0").Update(l.ctx, func(tx *raftstore.Tx) error {
			for kv := range tx.Range(ownKeys) {
				if len(sizes) == 0 {
					l.putOwn(1, 2)
					must(l.Any().Put(l.ctx, "single", make([]byte, 2)))
					l.outlastHistory()
				}
				single, _ := tx.Get("single")
				sizes = append(sizes, len(kv.Value), len(single.Value))
			}
			return nil
		}))

		if want := []int{1, 2, 2, 2, 1, 2}; !slices.Equal(sizes, want) {
			l.Errorf("got %v, want %v", sizes, want)
		}
	}, shortHistory)
}

// Loops with any limit, direction and writes of their own yield the same while they move, and commit at the first run.
func TestSlowUpdateWithRandomLoops(t *testing.T) {
	scale.Gate(t)
	for seed := range scale.Seeds(t, 300) {
		inLab(t, 1, func(l *lab) {
			random := rand.New(rand.NewPCG(uint64(seed), 0))
			for range 6 {
				l.putOwn(random.IntN(10), 1)
			}

			runs := 0
			must(l.connectTo("n0").Update(l.ctx, func(tx *raftstore.Tx) error {
				runs++
				for range 4 {
					tx.Delete(ownKey(random.IntN(10)))
					tx.Put(ownKey(random.IntN(10)), nil)

					keys := raftstore.Range{From: ownKey(random.IntN(3)), To: ownKey(7 + random.IntN(3))}
					keys.Limit, keys.Reverse = random.IntN(6), random.IntN(2) == 0

					var got []string
					for kv := range tx.Range(keys) {
						got = append(got, kv.Key)
						l.check(l.Any().Compact(l.ctx, must(l.Any().Put(l.ctx, "other", nil))))
						_, _ = tx.Get("single")
					}
					if want := keysOf(tx, keys); !slices.Equal(got, want) {
						l.Errorf("seed %d: got %v, want %v", seed, got, want)
					}
				}

				return l.Any().Compact(l.ctx, must(l.Any().Put(l.ctx, "other", nil)))
			}))

			if runs != 1 {
				l.Errorf("seed %d: %d runs", seed, runs)
			}
		})
	}
}
