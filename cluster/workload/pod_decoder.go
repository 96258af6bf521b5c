package workload

import (
	"bytes"
	"encoding/json"
	"errors"
	"reflect"
)

// podDecoder decodes the part that the pods of a template have in common only once. Every node decodes every change of every
// pod, so this sets the time of a restart and the size of the cache. It is not safe for concurrent use.
type podDecoder struct {
	templates map[string]*Pod // by their JSON members
	bytes     int             // of these keys
	scratch   []byte
}

const maxCachedTemplateBytes = 8 << 20

func newPodDecoder() *podDecoder { return &podDecoder{templates: map[string]*Pod{}} }

func (d *podDecoder) decodePod(data []byte, into **Pod) error {
	if *into = d.decodeWithTemplate(data); *into != nil {
		return nil
	}
	if err := json.Unmarshal(data, into); err != nil || *into != nil {
		return err
	}
	return errors.New("workload: a pod must be an object")
}

// decodeWithTemplate returns nil unless the members stand in the order of Pod's fields, as they do unless another version of the
// program wrote them. A cut inside a nested value leaves no valid JSON.
func (d *podDecoder) decodeWithTemplate(data []byte) *Pod {
	from, to := bytes.Index(data, []byte(`,"owner":`)), bytes.LastIndex(data, []byte(`,"origin":`))
	if from < 0 || to < from || !bytes.HasPrefix(data, []byte(`{"namespace":`)) {
		return nil
	}
	members := data[from+1 : to]
	template := d.templates[string(members)]
	if template == nil {
		d.scratch = append(append(append(d.scratch[:0], '{'), members...), '}')
		if template = new(Pod); json.Unmarshal(d.scratch, template) != nil {
			return nil
		}
		if d.bytes += len(members); d.bytes > maxCachedTemplateBytes {
			d.templates, d.bytes = map[string]*Pod{}, len(members)
		}
		d.templates[string(members)] = template
	}
	var own Pod
	if d.scratch = append(append(d.scratch[:0], data[:from]...), data[to:]...); json.Unmarshal(d.scratch, &own) != nil {
		return nil
	}
	p := *template
	if swapOwnFields(&p, &own); !reflect.ValueOf(&own).Elem().IsZero() { // either part has members of the other
		return nil
	}
	return &p
}

// swapOwnFields swaps the fields that differ between the pods of a template.
func swapOwnFields(a, b *Pod) {
	a.Namespace, a.Name, a.Origin, a.Status, b.Namespace, b.Name, b.Origin, b.Status =
		b.Namespace, b.Name, b.Origin, b.Status, a.Namespace, a.Name, a.Origin, a.Status
}
