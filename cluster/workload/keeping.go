package workload

import (
	"fmt"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/cause"
)

// isKept reports whether the cluster has promised to keep the pod's files. Those of a pool's own pods are nobody's.
func (p *Pod) isKept() bool { return p.KeepFiles && p.Origin.Kind == "" && p.Status.Stop != Delete }

// HoldsFiles reports whether the pod's node keeps the pod's files, whether the pod runs or has finished: see KeepFiles.
// A pod that has finished without ever starting there has none.
func (p *Pod) HoldsFiles() bool {
	return p.isKept() && p.Status.Node != "" && (!p.Finished() || p.Status.hasRun())
}

// HasFilesOnNode is [Pod.HoldsFiles], but false once the pod's node has reported that the files are lost.
func (p *Pod) HasFilesOnNode() bool {
	exit := p.Status.Exit
	return p.HoldsFiles() && !(p.Finished() && exit != nil && exit.Cause == cause.FilesLost)
}

// hasRun reports whether a finished pod has any sign that its main container has started on its node.
func (s *PodStatus) hasRun() bool {
	return s.Restarts > 0 || s.ImageID != "" || !s.ReadySince.IsZero() || s.Exit == nil || !s.Exit.Started.IsZero() ||
		len(s.Containers) > 0
}

// Saved reports whether the pod has left its node, and its files are in its Image: see [Pods.Save].
func (p Pod) Saved() bool { return p.hasLeftNode() && p.Status.Phase == Succeeded }

// hasLeftNode reports whether a kept pod is saved, or has lost its files.
func (p *Pod) hasLeftNode() bool { return p.isKept() && p.Status.Node == "" && p.Finished() }

// endInPlace is what becomes of a kept pod that its node has stopped and released.
func (p *Pod) endInPlace(why string) {
	s := &p.Status
	if s.Stop != "" {
		why = s.Message
	}

	if !p.Finished() {
		s.Exit = &Exit{Code: 137, Cause: cause.Evicted, Message: why, Started: s.Started, Time: time.Now().UTC()}
		s.Phase, s.Ready, s.Started = Failed, false, time.Time{}
	}

	if s.Stop != Save {
		s.Stop, s.Cause, s.Message = "", "", ""
	}
}

// CanBeSaved reports whether the pod has what SaveAtExpiry and [Pods.Save] need.
func (p *Pod) CanBeSaved() bool {
	v := newValidator("Pod", p.Key())
	v.checkSavable("", p)
	return p.isKept() && v.Err() == nil
}

// checkSavable checks what a pod needs for SaveAtExpiry and for [Pods.Save].
func (v *validator) checkSavable(prefix string, p *Pod) {
	if !p.KeepFiles {
		v.Add(prefix+"keepFiles", "must be set in a pod that is to be saved")
	}
	if p.Image == "" {
		v.Add(prefix+"image", "must be set in a pod that is to be saved")
	}
	if len(p.PullSecrets) > 0 {
		v.Add(prefix+"pullSecrets", "must be empty in a pod that is to be saved, since any pod could run the result")
	}

	for i, volume := range p.Volumes {
		if volume.isLostBySave() {
			v.Add(fmt.Sprintf("%svolumes[%d]", prefix, i),
				"must be neither an emptyDir on disk nor ephemeral in a pod that is to be saved, which would lose it")
		}
	}
}

// isLostBySave is true of a volume whose data outlasts a kept pod's end, but not its leaving the node.
func (v Volume) isLostBySave() bool {
	return v.IsEmptyDir() && !v.Memory || v.Ephemeral != nil
}
