package workload

import (
	"bytes"
	"encoding/json"

	"github.com/clusterparts/clusterparts/raftstore"
)

// PutManifestTx is PutTx for the pod of a manifest, and also returns the errors of [PodFromManifest]. previous is the
// manifest that the stored pod was made from, or nil if that manifest is not known. If both manifests ask for the same
// pod, a pod that has a node takes only the labels and annotations and keeps running. This holds even if fewer fields
// of the manifest were read when the pod was stored.
func (t *Pods) PutManifestTx(tx *raftstore.Tx, data, previous json.RawMessage) error {
	return t.putManifestTx(tx, data, previous, Runtime{}.ReadPod)
}

func (t *Pods) putManifestTx(
	tx *raftstore.Tx, data, previous json.RawMessage, read func(json.RawMessage) (Pod, []string, error),
) error {
	p, _, err := read(data)
	if err != nil {
		return err
	}
	return t.putReadPodTx(tx, p, data, previous, read)
}

// putReadPodTx puts the pod that read has made of data.
func (t *Pods) putReadPodTx(
	tx *raftstore.Tx, p Pod, data, previous json.RawMessage, read func(json.RawMessage) (Pod, []string, error),
) error {
	row, err := t.GetTx(tx, p.Key())
	if err != nil || row.Value.Status.Node == "" || row.Value.Origin.Kind != "" {
		return t.PutTx(tx, p.Key(), p)
	}

	before, after := p, p
	if !bytes.Equal(previous, data) {
		before, _, err = read(previous)
	}

	if err != nil {
		p.converted = newPodConversion(data, p) // so the table compares it with what the row knows of its manifest
		before = row.Value
		before.Status = PodStatus{}
		if before.Container == "" { // every later reader names it
			first, _ := readPodManifest(data, false) // after an error, it equals no stored pod
			after = keepFirstReading(first.pod)
		}
	}

	if !bytes.Equal(encodeImmutablePart(before), encodeImmutablePart(after)) {
		return t.PutTx(tx, p.Key(), p)
	}

	return t.UpdateTx(tx, p.Key(), func(stored *Pod) error {
		stored.Labels = p.Labels
		stored.Annotations = p.Annotations
		stored.Owner = p.Owner
		return nil
	})
}
