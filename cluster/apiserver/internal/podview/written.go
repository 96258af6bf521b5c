package podview

import (
	"bytes"

	corev1 "k8s.io/api/core/v1"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
)

// written is the Rest of a pod's side row.
type written struct {
	Spec   shownSpec `json:"spec,omitzero"`
	SpecOf string    `json:"specOf,omitempty"` // hashSpec of the row
	// HasAllLabels means that the row has the labels and annotations that the pod's set gives it in Kubernetes, as far
	// as no client has removed them.
	HasAllLabels bool `json:"allLabels,omitempty"`
	// Sizes are those of resizes. Spec keeps the size that the pod was created with.
	Sizes []writtenSize `json:"sizes,omitempty"`

	Status   *corev1.PodStatus `json:"status,omitempty"`   // of a client
	StatusOf string            `json:"statusOf,omitempty"` // markStatus of the row
}

func (w *written) readMember(d *kube.Decoder, name []byte) bool {
	switch string(name) {
	case "spec":
		return w.Spec.read(d)
	case "specOf":
		return d.Text(&w.SpecOf)
	case "allLabels":
		return d.Value(&w.HasAllLabels)
	case "sizes":
		return d.Value(&w.Sizes)
	case "status":
		return d.Value(&w.Status)
	case "statusOf":
		return d.Text(&w.StatusOf)
	}
	return false
}

func (s *shownSpec) read(d *kube.Decoder) bool {
	return d.Object(func(name []byte) bool {
		switch string(name) {
		case "json":
			return d.Raw(&s.JSON)
		case "node":
			return d.Text(&s.Node)
		case "scheduler":
			return d.Text(&s.Scheduler)
		case "qos":
			return d.Text((*string)(&s.QoS))
		}
		return false
	})
}

// encode spares package json the spec, which is most of the bytes and is encoded already.
func (w *written) encode() []byte {
	if len(w.Spec.JSON) == 0 {
		return kube.Encode(w)
	}

	// The spec is the first value, so nothing before it can look like the gap.
	gap := []byte("{}")
	others := *w
	others.Spec.JSON = gap
	return bytes.Replace(kube.Encode(&others), gap, w.Spec.JSON, 1)
}
