package podview

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/builtin/podcheck"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
)

// shownSpec is an encoded spec, with what is needed of it at each read.
type shownSpec struct {
	JSON      json.RawMessage    `json:"json"`           // without nodeName
	Node      string             `json:"node,omitempty"` // that it asks for
	Scheduler string             `json:"scheduler"`
	QoS       corev1.PodQOSClass `json:"qos"`
}

func showSpec(spec corev1.PodSpec) shownSpec {
	shown := shownSpec{Node: spec.NodeName, Scheduler: spec.SchedulerName, QoS: podcheck.QoS(&spec)}
	spec.NodeName = ""
	shown.JSON = kube.Encode(&spec)
	return shown
}

// hashSpec tells whether a row is still the one that a spec was written for. Side rows carry the result, so it must
// never change. It is the same after a pod is released, taken, adopted or resized.
func hashSpec(p workload.Pod) string { return hashRow(p.WithoutSet()) }

// hashRow is what the releases without adoption have stored also for the pod of a set.
func hashRow(p workload.Pod) string {
	p = p.AsWritten()
	p.Adoptable = false
	p.SurvivesSet = false
	p.Labels = nil
	p.Annotations = nil
	p.Owner = ""
	p.Expires, p.Protected, p.SaveAtExpiry = time.Time{}, false, false
	p.Status = workload.PodStatus{}
	sum := sha256.Sum256(kube.Encode(&p))
	return hex.EncodeToString(sum[:12])
}

// hasWrittenSpec reports whether the side row has a spec that still fits the row.
func (s *stored) hasWrittenSpec() bool {
	switch w := s.written; {
	case len(w.Spec.JSON) == 0:
		return false
	case s.row.Mod != 0 && s.row.Mod == s.row.Create: // the row has had no other version
		return true
	default:
		return w.SpecOf == hashSpec(*s.Pod) || w.SpecOf == hashRow(*s.Pod)
	}
}

type bareKey struct {
	hash    string
	applied raftstore.Revision
}

// findSpec prefers what somebody has written, through the API, as a template or with Apply, to what the row can tell.
func (v *view) findSpec(s *stored, applied raftstore.KV) shownSpec {
	if s.hasWrittenSpec() {
		return s.written.Spec
	}
	if s.template != nil && !s.template.isGone {
		return s.template.specOf(s.Pod)
	}

	key := bareKey{hashSpec(*s.Pod), applied.Mod}
	shown, known := v.bareSpecs.get(key)
	if known {
		return shown
	}

	var kept struct{ Object json.RawMessage }
	_ = json.Unmarshal(applied.Value, &kept) // then the next fails

	read, _, err := workload.PodFromManifest(kept.Object)
	if err != nil || hashSpec(read) != key.hash {
		kept.Object = nil
	}

	shown = showSpec(v.completeSpec(kept.Object, new(s.Pod.AsWritten())))
	if len(s.NodeAffinity) == 0 { // that of another cluster
		shown.Node = ""
	}

	v.bareSpecs.put(key, shown, len(shown.JSON))
	return shown
}

// completeSpec returns the spec of a manifest, or of the pod if the manifest is not valid, with the fields that
// defaults and admission add.
func (v *view) completeSpec(manifest json.RawMessage, p *workload.Pod) (spec corev1.PodSpec) {
	decode := func(data []byte) bool {
		o, err := kube.Decode(data)
		if err != nil {
			return false
		}

		o.Object = map[string]any{"spec": o.Object["spec"]}
		if _, err := v.kind.Normalize(o); err != nil {
			return false
		}

		spec = kube.As[corev1.Pod](o).Spec
		return true
	}

	if !decode(manifest) {
		decode(workload.PodToManifest(*p))
	}

	spec.ServiceAccountName = cmp.Or(spec.ServiceAccountName, "default")
	spec.DeprecatedServiceAccount = spec.ServiceAccountName
	spec.Priority = new(p.Priority)
	spec.PreemptionPolicy = cmp.Or(spec.PreemptionPolicy, new(corev1.PreemptLowerPriority))
	return spec
}
