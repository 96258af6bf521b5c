package container

import (
	"encoding/json"
	"os"
	"path/filepath"

	"github.com/opencontainers/runtime-spec/specs-go"

	"github.com/clusterparts/clusterparts/cluster/container/internal/keeper"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/poddir"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// podOwner is what a node's directory says of a pod, for the work that is done without that node.
type podOwner struct {
	dir     string // the node's directory of the pod
	pod     workload.Pod
	isKnown bool // dir still has this stay of the pod
}

func readOwner(dir keeper.Dir, id string) podOwner {
	file, _ := os.Readlink(filepath.Join(dir.Pod(id), ownerLink))
	if text, _ := os.ReadFile(file); string(text) != id {
		return podOwner{}
	}

	owner := podOwner{dir: filepath.Dir(file)}
	owner.pod, owner.isKnown = poddir.ReadRecord(owner.dir)
	return owner
}

// findRun returns the last run of a container, or the zero value.
func (o podOwner) findRun(container string) keeper.Ref {
	dir := o.dir
	if container != o.pod.MainName() {
		dir = filepath.Join(dir, poddir.ContainersDir, container)
	}

	last, _, _ := readRecord(dir)
	return last.Ref
}

// readSpec returns the zero value for a run that has none.
func readSpec(dir keeper.Dir, ref keeper.Ref) (spec specs.Spec) {
	data, _ := os.ReadFile(filepath.Join(dir.Run(ref), keeper.SpecFile))
	_ = json.Unmarshal(data, &spec)
	return spec
}

func isSameFile(a, b string) bool {
	first, firstErr := os.Stat(a)
	second, secondErr := os.Stat(b)
	return firstErr == nil && secondErr == nil && os.SameFile(first, second)
}
