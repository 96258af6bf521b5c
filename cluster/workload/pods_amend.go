package workload

import (
	"bytes"
	"errors"
	"slices"

	"github.com/clusterparts/clusterparts/raftstore"
)

// AmendTx changes a pod where it is, also one of a set or one that is being deleted. Of what change does to it, these
// count: Labels, Annotations, Deadline, the images of its containers, further Tolerations and Debug containers; and
// while it has no node, Gates, NodeSelector, NodeAffinity and PreferNodes. A container whose image changes is
// restarted, whatever Restart says.
//
// Errors: raftstore.ErrNotFound; *clusterparts.FieldError, also for any other change.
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
		if !bytes.Equal(encodeUnamendablePart(old.Value, &old.Value), encodeUnamendablePart(*p, &old.Value)) {
			return fieldError("Pod", key, "", "cannot change in that way where it is")
		}
		return errors.Join(p.Validate(), checkPodUnits(&old.Value, p))
	})
}

func encodeUnamendablePart(p Pod, old *Pod) []byte {
	p.Labels, p.Annotations, p.Deadline, p.Image = nil, nil, 0, ""
	p.Tolerations, p.Debug =
		p.Tolerations[:min(len(p.Tolerations), len(old.Tolerations))], p.Debug[:min(len(p.Debug), len(old.Debug))]
	p.Init, p.Containers = slices.Clone(p.Init), slices.Clone(p.Containers)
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
