package workload

import (
	"bytes"
	"encoding/json"
	"errors"
	"net/netip"
	"reflect"
	"slices"
	"strconv"
	"time"
)

// podDecoder decodes the part that the pods of a template have in common only once, and the rest without reflection. Every node
// decodes every change of every pod, so this sets the time of a restart and the size of the cache. It is not safe for concurrent use.
type podDecoder struct {
	templates map[string]*Pod // by their namespace and JSON members
	bytes     int             // of these keys
	key       []byte          // a buffer
}

const maxCachedTemplateBytes = 8 << 20

func newPodDecoder() *podDecoder { return &podDecoder{templates: map[string]*Pod{}} }

func (d *podDecoder) decodePod(data []byte) (unpack func() *Pod, err error) {
	if k := d.decodeWithTemplate(data); k != nil {
		return k.unpack, nil
	}
	var p *Pod
	if err = json.Unmarshal(data, &p); err == nil && p == nil {
		err = errors.New("workload: a pod must be an object")
	}
	return func() *Pod { return p }, err
}

// decodeWithTemplate returns nil unless data is a set's pod as this version of the program writes it. A cut inside a nested value
// leaves no valid JSON.
func (d *podDecoder) decodeWithTemplate(data []byte) *packedPod {
	c := jsonCursor{rest: data}
	namespace, name := c.readQuoted(`{"namespace":`), c.readString(`,"name":`)
	members, end := c.rest, bytes.Index(c.rest, []byte(`,"origin":{"kind":`))
	if len(namespace) == 0 || end < 1 || !bytes.HasPrefix(members, []byte(`,"owner":`)) {
		return nil
	}
	c.rest = members[end:]
	kind, created, hash := c.readQuoted(`,"origin":{"kind":`), c.readNumber(`,"created":`), c.readQuoted(`,"template":`)
	d.key = append(append(d.key[:0], namespace...), members[:len(members)-len(c.rest)]...)
	k := &packedPod{template: d.templates[string(d.key)], name: name, number: int(c.readNumber(`,"number":`))}
	index, node := int(c.readNumber(`,"index":`)), c.readString(`,"node":`)
	if !c.skipText(`},"status":{`) || !bytes.HasPrefix(c.rest, []byte(`"created":`)) {
		return nil
	}
	s := c.readUsualStatus()
	switch phase, ends := slices.Index(usualPhases[:], s.Phase), string(c.rest) == "}}"; {
	case c.failed:
		return nil
	case ends && phase >= 0 && s.Stop == "" && index == 0 && node == "":
		k.created, k.node, k.placement, k.phase = s.Created, s.Node, s.Placement, uint8(phase)
		k.addrs, k.ready, k.readySince = s.Addrs, s.Ready, s.ReadySince
	default:
		if k.unusual = (&unusualFields{index, node, s}); !ends && !decodeRestOfStatus(c.rest, &k.unusual.status) {
			return nil
		}
	}
	if k.template == nil {
		if k.template = decodeTemplate(members[1:end]); k.template == nil {
			return nil
		}
		k.template.Namespace, k.template.Origin = string(namespace), Origin{Kind: Kind(kind), Created: created, Template: string(hash)}
		if d.bytes += len(d.key); d.bytes > maxCachedTemplateBytes {
			d.templates, d.bytes = map[string]*Pod{}, len(d.key)
		}
		d.templates[string(d.key)] = k.template
	}
	return k
}

// readUsualStatus reads the members that the status of a healthy pod has.
func (c *jsonCursor) readUsualStatus() PodStatus {
	return PodStatus{
		Created: c.readTime(`"created":`), Node: c.readString(`,"node":`), Placement: c.readNumber(`,"placement":`),
		Stop: Stop(c.readString(`,"stop":`)), Phase: c.readPhase(), Addrs: c.readAddrs(`,"addrs":[`),
		Ready: c.skipText(`,"ready":true`), ReadySince: c.readTime(`,"readySince":`),
	}
}

func (c *jsonCursor) readPhase() Phase {
	if c.skipText(`,"phase":"Running"`) { // without an allocation
		return Running
	}
	return Phase(c.readString(`,"phase":`))
}

// decodeRestOfStatus decodes the members that few pods have. rest ends with the braces of the status and the pod.
func decodeRestOfStatus(rest []byte, s *PodStatus) bool {
	members, closed := bytes.CutSuffix(rest, []byte("}"))
	return closed && bytes.HasPrefix(members, []byte(`,"`)) && json.Unmarshal(append([]byte("{"), members[1:]...), s) == nil
}

// decodeTemplate returns nil if the members are not valid, or include one that differs between pods.
func decodeTemplate(members []byte) *Pod {
	p := &Pod{Namespace: "\xff", Name: "\xff"} // no JSON decodes to these
	err := json.Unmarshal(slices.Concat([]byte("{"), members, []byte("}")), p)
	if err != nil || p.Namespace+p.Name != "\xff\xff" || p.Origin != (Origin{}) || !reflect.ValueOf(p.Status).IsZero() {
		return nil
	}
	return p
}

// jsonCursor reads compact JSON whose members have a known order. Each method takes the text before its value, and returns the zero
// value if that text does not come next. A value in any but the plainest form sets failed.
type jsonCursor struct {
	rest   []byte
	failed bool
}

func (c *jsonCursor) skipText(text string) (ok bool) {
	c.rest, ok = bytes.CutPrefix(c.rest, []byte(text))
	return ok
}

// readQuoted returns a string without its quotes, or nil.
func (c *jsonCursor) readQuoted(before string) []byte {
	if !c.skipText(before) {
		return nil
	}
	if c.skipText(`"`) {
		for i, b := range c.rest {
			if b == '"' {
				text := c.rest[:i]
				c.rest = c.rest[i+1:]
				return text
			}
			if b < ' ' || b > '~' || b == '\\' {
				break
			}
		}
	}
	c.failed = true
	return nil
}

func (c *jsonCursor) readString(before string) string { return string(c.readQuoted(before)) }

func (c *jsonCursor) readNumber(before string) uint64 {
	if !c.skipText(before) {
		return 0
	}
	after := bytes.TrimLeft(c.rest, digits)
	n, err := strconv.ParseUint(string(c.rest[:len(c.rest)-len(after)]), 10, strconv.IntSize-1)
	c.failed = c.failed || err != nil || c.rest[0] == '0'
	c.rest = after
	return n
}

func (c *jsonCursor) readTime(before string) (t time.Time) {
	if text := c.readQuoted(before); text != nil && t.UnmarshalText(text) != nil {
		c.failed = true
	}
	return t
}

func (c *jsonCursor) readAddrs(before string) (addrs []netip.Addr) {
	for text := c.readQuoted(before); text != nil; text = c.readQuoted(",") {
		addr, err := netip.ParseAddr(string(text))
		if addrs, c.failed = append(addrs, addr), c.failed || err != nil; c.skipText("]") {
			return addrs
		}
	}
	c.failed = c.failed || addrs != nil
	return addrs
}
