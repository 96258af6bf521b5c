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

// decode returns nil unless row is a pod without a set, as this version of the program writes it.
func (d *bareDecoder) decode(row []byte) *Pod {
	c := jsonCursor{rest: row}
	namespace := c.readString(`{"namespace":`)
	name := c.readString(`,"name":`)
	if namespace == "" || name == "" {
		return nil
	}

	var status PodStatus
	head, hasStatus := cutStatus(c.rest, &status)
	members := bytes.TrimSuffix(head, []byte(`,"status":`))
	if !hasStatus || !bytes.HasPrefix(members, []byte(`,"`)) {
		return nil
	}

	like := d.last.Load()
	if like == nil || !bytes.Equal(like.members, members) {
		like = &bareTemplate{bytes.Clone(members), decodeTemplate(members[1:])}
		d.last.Store(like)
	}
	if like.pod == nil {
		return nil
	}

	p := *like.pod
	p.Namespace, p.Name, p.Status = namespace, name, status
	return &p
}
