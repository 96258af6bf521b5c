package workload

import (
	"bytes"
	"errors"
	"slices"

	"github.com/clusterparts/clusterparts/raftstore"
)

// AmendTx changes a pod in place, even if the pod belongs to a set or is being deleted. The function change may modify
// Labels, Annotations, Adoptable, SurvivesSet, Deadline and the images of the containers, and the Seconds of
// Tolerations. It may add Tolerations and Debug containers. While the pod has no node, change may also modify Gates,
// NodeSelector, NodeAffinity and PreferNodes. A container whose image changes is restarted, whatever Restart says. With
// KeepFiles, Image stays.
//
// Errors: raftstore.ErrNotFound; a *clusterparts.FieldError for an invalid value, and for any other change.
func (t *Pods) AmendTx(tx *raftstore.Tx, key string, change func(*Pod)) error {
	if change == nil {
		return fieldError("Pod", key, "change", "is nil")
	}

	old, err := t.raw.GetTx(tx, key)
	if err != nil {
		return err
	}

	return t.raw.UpdateTx(tx, key, func(p *Pod) error {
		change(p)
		p.keepIdentity(&old.Value)
		if !bytes.Equal(encodeUnamendablePart(old.Value, &old.Value), encodeUnamendablePart(*p, &old.Value)) {
			return fieldError("Pod", key, "", "cannot change in that way where it is")
		}
		return errors.Join(p.Validate(), checkPodUnits(&old.Value, p))
	})
}

func encodeUnamendablePart(p Pod, old *Pod) []byte {
	p.Labels = nil
	p.Annotations = nil
	p.Adoptable, p.SurvivesSet = false, false
	p.Deadline = 0
	p.Debug = p.Debug[:min(len(p.Debug), len(old.Debug))]

	p.Tolerations = slices.Clone(p.Tolerations[:min(len(p.Tolerations), len(old.Tolerations))])
	for i := range p.Tolerations {
		p.Tolerations[i].Seconds = nil
	}

	if !old.KeepFiles { // its files lie on its image
		p.Image = ""
	}

	p.Init = slices.Clone(p.Init)
	p.Containers = slices.Clone(p.Containers)
	for _, list := range [][]Container{p.Init, p.Containers} {
		for i := range list {
			list[i].Image = ""
		}
	}

	if old.Status.Node == "" {
		p.Gates, p.NodeSelector, p.NodeAffinity, p.PreferNodes = nil, nil, nil, nil
	}

	return encodeTree(p)
}
