package datadir

import "strings"

const (
	forgottenKey = "Forgotten" // a named value of the log, which older versions ignore
	maxForgotten = 800         // so many of the longest IDs fit into one
)

// Forgotten returns what RecordForgotten has stored. It does not wait for the disk.
func (d *Dir) Forgotten() (ids []NodeID) {
	list, _ := d.Log.Stable(forgottenKey)
	for id := range strings.FieldsSeq(string(list)) {
		ids = append(ids, NodeID(id))
	}
	return ids
}

// RecordForgotten durably stores the last of the nodes that were removed for good.
func (d *Dir) RecordForgotten(ids []NodeID) error {
	var list []byte
	for _, id := range ids[max(0, len(ids)-maxForgotten):] {
		list = append(append(list, id...), '\n')
	}
	return d.Log.SetStable(forgottenKey, list)
}
