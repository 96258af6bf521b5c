package workload

import (
	"bytes"
	"encoding/json"
	"fmt"
	"slices"

	"github.com/clusterparts/clusterparts/raftstore"
)

// updateStatusTx is UpdateTx for a change of the status alone; change also gets the pod's claims. Each start of a pod
// takes three of these, so the rest of the row is copied and not decoded where that is possible.
func (t *Pods) updateStatusTx(tx *raftstore.Tx, key string, change func(s *PodStatus, claims []string) error) error {
	kv, _ := tx.Get(podPrefix + key) // UpdateTx meets the same error
	var s PodStatus

	head, ok := cutStatus(kv.Value, &s)
	if !ok || bytes.Contains(head, []byte(`"claims"`)) {
		return t.raw.UpdateTx(tx, key, func(p *Pod) error { return change(&p.Status, p.Claims) })
	}

	if err := change(&s, nil); err != nil {
		return err
	}

	status, err := json.Marshal(&s)
	if err != nil {
		return fmt.Errorf("workload: encoding the status of %s: %w", key, err)
	}

	if row := slices.Concat(head, status, []byte("}")); !bytes.Equal(row, kv.Value) {
		tx.Put(kv.Key, row, raftstore.OnLease(kv.Lease))
	}

	return nil
}

// cutStatus decodes the status that ends a row, and returns what precedes it. It fails for one with members of a later
// version.
func cutStatus(row []byte, s *PodStatus) (head []byte, ok bool) {
	const name = `,"status":`
	at := bytes.Index(row, []byte(name+`{"created":`))
	if at < 0 {
		return nil, false
	}

	head, status := row[:at+len(name)], row[at+len(name):]
	c := jsonCursor{rest: status[1:]}
	*s = c.readUsualStatus()
	if c.failed || string(c.rest) == "}}" {
		return head, !c.failed
	}
	if !decodeRestOfStatus(c.rest, s) {
		return nil, false
	}

	known, _ := json.Marshal(s) // nil is not equal
	return head, bytes.Equal(known, status[:len(status)-1])
}
