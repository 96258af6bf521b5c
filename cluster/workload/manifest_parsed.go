package workload

import (
	"bytes"
	"encoding/json"
	"reflect"
	"slices"

	"github.com/clusterparts/clusterparts/internal/manifest"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// ParsedManifest is the manifest of a pod or a set that has been read and validated. A caller that checks a manifest,
// writes it and reports its ignored fields so reads the manifest only once, even if the transaction is repeated. The
// methods are safe for concurrent use.
type ParsedManifest struct {
	data json.RawMessage
	set  *Set       // nil for a pod
	pod  podReading // zero for a set
}

// ParseManifest reads a JSON manifest as [FromManifest] or [PodFromManifest] does, and returns the same
// errors.
//
// Apply and the API server call this function. Other programs use [FromManifest] or [PodFromManifest].
func ParseManifest(data json.RawMessage) (*ParsedManifest, error) {
	m := &ParsedManifest{data: slices.Clone(data)}

	var err error
	if t, _ := manifest.Kind(data); t.Kind == "Pod" {
		m.pod, err = readPod(data)
	} else {
		m.set = new(Set)
		*m.set, err = FromManifest(data)
	}

	if err != nil {
		return nil, err
	}

	return m, nil
}

// UnreadFields returns the paths of the manifest's fields that a runtime ignores, as [Runtime.UnreadFields] does.
func (m *ParsedManifest) UnreadFields(rt Runtime) []string {
	if m.set == nil {
		return slices.Clone(rt.listForPod(&m.pod))
	}
	return slices.Clone(rt.narrowUnread(*m.set).Unread)
}

// PutTx writes a set's manifest as the PutTx of t.Manifests does, and a pod as [Pods.PutManifestTx] does. PutTx returns
// the same errors. The row's key follows from the manifest. The argument previous applies only to a pod,
// and may be nil.
func (m *ParsedManifest) PutTx(tx *raftstore.Tx, t Tables, previous json.RawMessage) error {
	if m.set == nil {
		return t.Pods.putReadPodTx(tx, m.pod.pod, m.data, previous, Runtime{}.ReadPod)
	}

	// An Admit of the application must see the write, and has no way to take the set that has been read.
	key := m.set.converted.key
	if reflect.ValueOf(t.Manifests.Admit).Pointer() != reflect.ValueOf(admitManifest).Pointer() {
		return t.Manifests.PutTx(tx, key, m.data)
	}

	rows := table.NewOn[json.RawMessage](t.Manifests.owned.store, manifestPrefix)
	rows.Codec = t.Manifests.Codec
	rows.Admit = m.admitRow
	return rows.PutTx(tx, key, m.data)
}

// admitManifest is the Admit of Tables.Manifests.
func admitManifest(tx *raftstore.Tx, key string, old, row *json.RawMessage) error {
	return manifestOwner().admitRow(tx, key, old, row)
}

// admitRow is admitManifest without a further reading of m.
func (m *ParsedManifest) admitRow(tx *raftstore.Tx, key string, old, row *json.RawMessage) error {
	owner := manifestOwner()
	owner.Set = m.convertRow
	owner.checkKey = m.checkRowKey
	return owner.admitRow(tx, key, old, row)
}

// convertRow is FromManifest, which is needed only for another manifest, such as the stored version.
func (m *ParsedManifest) convertRow(data json.RawMessage) (Set, error) {
	if !bytes.Equal(data, m.data) {
		return FromManifest(data)
	}

	s := *m.set
	s.validAs = splitSetKey(s.converted.key)
	return s, nil
}

func (m *ParsedManifest) checkRowKey(key string, data json.RawMessage) error {
	if key == m.set.converted.key && bytes.Equal(data, m.data) {
		return nil
	}
	return checkManifestKey(key, data)
}
