package agent

import (
	"github.com/clusterparts/clusterparts/cluster/internal/pod/podrun"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// A restored store lacks the pods that are newer than its backup. Nobody has deleted those, so their kept files are set
// aside. Only a store that has had a pod can have its files removed.

// SetCluster gives the agent the ID of the store that its rows come from. It precedes each kind of start.
func (a *Agent) SetCluster(id string) { a.cluster.Store(&id) }

// noteCluster does nothing unless the present store asks for the files of the recorded pod.
func (rc *reconciler) noteCluster() {
	id := rc.agent.cluster.Load()
	if id == nil || !rc.keepsFiles(rc.record) {
		return
	}

	if err := rc.agent.cfg.Dirs.NoteCluster(rc.key, *id); err != nil {
		rc.log.Warn("the files of a pod may not outlive a restore", "pod", rc.key, "error", err)
	}
}

// judgeFiles says what is to become of the files of a pod that has stopped.
func (rc *reconciler) judgeFiles(p *workload.Pod) podrun.Fate {
	dirs, id := rc.agent.cfg.Dirs, rc.agent.cluster.Load()
	if rc.keepsFiles(p) {
		return podrun.KeepFiles
	}
	if !p.KeepFiles || id == nil {
		return podrun.RemoveFiles
	}

	if last := dirs.ClusterOf(rc.key); last != "" && last != *id {
		return podrun.SetFilesAside
	}
	return podrun.RemoveFiles
}

// setDirectoryAside saves the pod's record and its volumes.
func (rc *reconciler) setDirectoryAside(p *workload.Pod) {
	to, err := rc.agent.cfg.Dirs.SetAside(p)
	if err != nil {
		rc.log.Warn("the restored store lacks a pod, and its volumes are lost", "pod", rc.key, "error", err)
		return
	}

	rc.log.Warn("the restored store lacks a pod, so its kept files are set aside", "pod", rc.key, "dir", to)
}
