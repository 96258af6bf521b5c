package netpolicy

import (
	"slices"

	"github.com/clusterparts/clusterparts/internal/nft"
	"github.com/clusterparts/clusterparts/netpolicy/internal/rules"
)

// changeRecorder accumulates changes of elements. Deleting an element and adding it back unchanged cancels out.
type changeRecorder struct {
	sets  map[string]*setChanges
	fresh bool // the sets were empty, so there can be no deletions
}

type setChanges struct {
	shape   nft.Set
	added   []nft.Element // used instead of changed while fresh
	changed map[string]*elementChange
}

type elementChange struct {
	old, now nft.Element
	had, has bool
}

func (r *changeRecorder) changeOf(set, key string) *elementChange {
	s := r.sets[set]
	if s.changed == nil {
		s.changed = map[string]*elementChange{}
	}

	c := s.changed[key]
	if c == nil {
		c = &elementChange{}
		s.changed[key] = c
	}

	return c
}

func (r *changeRecorder) addElement(set string, e nft.Element) {
	if r.fresh {
		s := r.sets[set]
		if len(s.added) == cap(s.added) { // double it: there may be a million, and append grows large slices slowly
			s.added = slices.Grow(s.added, len(s.added)+64)
		}
		s.added = append(s.added, e)
		return
	}

	c := r.changeOf(set, e.Key)
	c.now, c.has = e, true
}

// addOrDelete returns addElement for by = 1 and deleteElement for by = -1.
func (r *changeRecorder) addOrDelete(by int) func(set string, e nft.Element) {
	if by < 0 {
		return r.deleteElement
	}
	return r.addElement
}

// deleteElement records the deletion of e, which must exist.
func (r *changeRecorder) deleteElement(set string, e nft.Element) {
	c := r.changeOf(set, e.Key)
	if c.has { // it was added in this batch
		c.has = false
		return
	}
	c.old, c.had = e, true
}

// drainDeltas returns the accumulated changes and resets the recorder.
func (r *changeRecorder) drainDeltas() (deltas []nft.ElementDelta) {
	for _, shape := range rules.Sets() {
		s := r.sets[shape.Name]
		d := nft.ElementDelta{Set: &s.shape, Add: s.added}
		for _, c := range s.changed {
			same := c.had && c.has && c.old.End == c.now.End && c.old.Data == c.now.Data
			if c.had && !same {
				d.Del = append(d.Del, c.old)
			}
			if c.has && !same {
				d.Add = append(d.Add, c.now)
			}
		}

		s.added, s.changed = nil, nil
		if len(d.Del)+len(d.Add) > 0 {
			deltas = append(deltas, d)
		}
	}

	r.fresh = false
	return deltas
}
