package workload

import (
	"bytes"
	"sync/atomic"
)

// bareDecoder decodes pods without a set. Such a pod has no template, but the pods that a program creates one after the
// other often differ only in their names. The zero value is ready for use, and is safe for concurrent use.
type bareDecoder struct{ last atomic.Pointer[bareTemplate] }

// bareTemplate is what a row has between the pod's name and its status.
type bareTemplate struct {
	members []byte
	pod     *Pod
}

// bareRow is the row of a pod without a set, of which all but the template is decoded.
type bareRow struct {
	namespace, name string
	members         []byte
	status          PodStatus
}

// read reports whether row is laid out as this version of the program writes it.
func (r *bareRow) read(row []byte) bool {
	c := jsonCursor{rest: row}
	r.namespace = c.readString(`{"namespace":`)
	r.name = c.readString(`,"name":`)
	if r.namespace == "" || r.name == "" {
		return false
	}

	head, hasStatus := cutStatus(c.rest, &r.status)
	r.members = bytes.TrimSuffix(head, []byte(`,"status":`))
	return hasStatus && bytes.HasPrefix(r.members, []byte(`,"`))
}

// join returns the pod, or nil without a template.
func (r *bareRow) join(template *Pod) *Pod {
	if template == nil {
		return nil
	}

	p := *template
	p.Namespace, p.Name, p.Status = r.namespace, r.name, r.status
	return &p
}

// decode returns nil unless row is a pod without a set, as this version of the program writes it.
func (d *bareDecoder) decode(row []byte) *Pod {
	var r bareRow
	if !r.read(row) {
		return nil
	}

	like := d.last.Load()
	if like == nil || !bytes.Equal(like.members, r.members) {
		like = &bareTemplate{bytes.Clone(r.members), decodeTemplate(r.members[1:])}
		d.last.Store(like)
	}

	return r.join(like.pod)
}

// decodeBarePod is bareDecoder.decode for pods that stay in a cache, and so share what they can with their family.
func (d *podDecoder) decodeBarePod(row []byte) *Pod {
	var r bareRow
	if !r.read(row) {
		return nil
	}

	p := r.join(d.findBareTemplate(r.namespace, r.members))
	if p != nil {
		d.latest.put(podFamily{p.Namespace, p.Owner}, p) // it outlives its template
	}
	return p
}

func (d *podDecoder) findBareTemplate(namespace string, members []byte) *Pod {
	if !bytes.Equal(d.bare.members, members) {
		p := decodeTemplate(members[1:])
		if p == nil {
			return nil
		}

		p.Namespace = namespace
		d.shareWithFamily(p)
		d.bare = bareTemplate{bytes.Clone(members), p}
	}

	return d.bare.pod
}
