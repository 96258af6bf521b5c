package workload

import (
	"bytes"
	"encoding/json"
	"maps"
	"slices"

	"github.com/clusterparts/clusterparts/raftstore"
)

// PutManifestTx is PutTx for the pod of a manifest, and also returns the errors of [PodFromManifest]. previous is the
// manifest that the stored pod was made from, or nil if that manifest is not known. If both manifests ask for the same
// pod, a pod that has a node takes only the labels and annotations and keeps running. This holds even if an earlier
// version of the program has read fewer fields of the manifest.
func (t *Pods) PutManifestTx(tx *raftstore.Tx, data, previous json.RawMessage) error {
	return t.putManifestTx(tx, data, previous, PodFromManifest)
}

func (t *Pods) putManifestTx(
	tx *raftstore.Tx, data, previous json.RawMessage, read func(json.RawMessage) (Pod, []string, error),
) error {
	p, _, err := read(data)
	if err != nil {
		return err
	}

	row, err := t.GetTx(tx, p.Key())
	if err != nil || row.Value.Status.Node == "" || row.Value.Origin.Kind != "" {
		return t.PutTx(tx, p.Key(), p)
	}

	before, _, err := read(previous)
	after := p
	if err != nil {
		before = row.Value
		before.Status = PodStatus{}
		if before.Container == "" { // every later reader names it
			after, _, _ = readPodManifest(data, false) // read has accepted it
			after = keepFirstReading(after)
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

// keepFirstReading returns what commit d18717c, which did not store a pod's manifest, would have read in place of the
// first reading (see readSet). Never add a field.
func keepFirstReading(p Pod) Pod {
	return Pod{
		Namespace:       p.Namespace,
		Name:            p.Name,
		Labels:          p.Labels,
		Annotations:     p.Annotations,
		Image:           p.Image,
		Command:         p.Command,
		Env:             p.Env,
		WorkDir:         p.WorkDir,
		Ports:           p.Ports,
		Service:         p.Service,
		Claims:          p.Claims,
		Limits:          p.Limits,
		Restart:         p.Restart,
		Grace:           p.Grace,
		StopDelay:       p.StopDelay,
		Readiness:       p.Readiness,
		Liveness:        p.Liveness,
		Startup:         p.Startup,
		Requests:        p.Requests,
		Priority:        p.Priority,
		NoPreemption:    p.NoPreemption,
		Profile:         p.Profile,
		Gang:            p.Gang,
		Gates:           p.Gates,
		NodeSelector:    p.NodeSelector,
		Tolerations:     p.Tolerations,
		NodeAffinity:    p.NodeAffinity,
		PodAffinity:     p.PodAffinity,
		PodAntiAffinity: p.PodAntiAffinity,
		Spread:          p.Spread,
		HostPorts:       p.HostPorts,
		PreferNodes:     p.PreferNodes,
		PreferPods:      p.PreferPods,
		Share:           p.Share,
	}
}

// ReadPod is [PodFromManifest], but reports the fields that this runtime ignores.
func (rt Runtime) ReadPod(data json.RawMessage) (p Pod, unread []string, err error) {
	if rt.Containers { // it has no use for the first reading
		if p, left, err := readPodManifest(data, true); err == nil && p.Image != "" {
			return p, rt.list(left), nil
		}
	}
	return rt.readPod(data)
}

// keepSecondReading is keepStoredReading for the releases that read containers, and not yet the fields below.
func keepSecondReading(stored, s *Set) {
	var then Pod
	if stored == nil || s == nil || s.writtenHash() == "" || !bytes.Equal(stored.Manifest, s.Manifest) {
		return
	}
	if json.Unmarshal(s.converted.pod, &then) != nil {
		return
	}

	then = withoutStdinOnce(then)
	then.API = APIAccess{}
	then.Deadline = 0
	then.NoServiceLinks = false
	then.TerminationMessagePath = ""

	then.TerminationMessageFromLog = false
	then.Security.Sysctls = nil
	for _, list := range [][]Container{then.Init, then.Containers} {
		for i := range list {
			list[i].TerminationMessagePath = ""
			list[i].TerminationMessageFromLog = false
			list[i].Security.Sysctls = nil
		}
	}

	if maps.Equal(diffMembers(flattenJSON(encodeTree(then)), flattenJSON(encodeTree(stored.Pod))), s.listEdits()) {
		s.Pod = stored.Pod
	}
}

// withoutStdinOnce returns a pod as the releases without that field have read it.
func withoutStdinOnce(p Pod) Pod {
	p.StdinOnce = false
	p.Init = slices.Clone(p.Init)
	p.Containers = slices.Clone(p.Containers)
	for _, list := range [][]Container{p.Init, p.Containers} {
		for i := range list {
			list[i].StdinOnce = false
		}
	}
	return p
}
