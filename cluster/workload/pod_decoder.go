package workload

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"net/netip"
	"reflect"
	"slices"
	"strconv"
	"sync"
	"time"
	"unique"
)

// podDecoder decodes the part that the pods of a template have in common only once, and the rest without reflection.
// Every node decodes every change of every pod, so this sets the time of a restart and the size of the cache. It is not
// safe for concurrent use.
type podDecoder struct {
	// templates are by their namespace and JSON members. They are weak, because each rollout and each job brings a new
	// template, which is of no use once its pods are gone. They are not bounded otherwise: each pod of a template that
	// was forgotten would get a copy of its own.
	templates weakPodMap[templateFingerprint]
	hasher    *templateHasher
	key       []byte // the namespace and members that were looked up last
	last      *Pod   // the template of key, or nil

	latest weakPodMap[podFamily] // the last template or bare pod that was decoded
	bare   bareTemplate          // of the last pod that was taken, or never had a set
}

// podFamily names the pods that are likely to have much in common, even if no two have the same template.
type podFamily struct{ namespace, owner string }

func newPodDecoder() *podDecoder { return &podDecoder{hasher: newTemplateHasher()} }

// NewPodDecoder returns a function that decodes the rows of [Pods]. The function decodes the pods of sets, and other
// pods that are alike, several times as fast as package json. Such pods may share their maps and slices, so do not
// modify the maps and slices. The function caches the templates of sets until the next garbage collection, and is safe
// for concurrent use.
//
// A node's caches call this function. Other programs read pods through [Pods].
func NewPodDecoder() func(row []byte) (*Pod, error) {
	var mu sync.Mutex
	var bare bareDecoder
	d := newPodDecoder()

	return func(row []byte) (*Pod, error) {
		mu.Lock()
		k := d.decodeWithTemplate(row)
		mu.Unlock()

		if k != nil {
			p := new(*k.template)
			k.fillOwnFields(p)
			return p, nil
		}
		if p := bare.decode(row); p != nil {
			return p, nil
		}

		p := new(Pod)
		if err := json.Unmarshal(row, p); err != nil {
			return nil, fmt.Errorf("workload: decoding a pod: %w", err)
		}

		return p, nil
	}
}

func (d *podDecoder) decodePod(data []byte) (unpack func(scratch *any) *Pod, err error) {
	if k := d.decodeWithTemplate(data); k != nil {
		return k.unpack, nil
	}
	if p := d.decodeTakenPod(data); p != nil {
		return func(*any) *Pod { return p }, nil
	}
	if p := d.decodeBarePod(data); p != nil {
		return func(*any) *Pod { return p }, nil
	}
	if k := d.decodeRemotePod(data); k != nil {
		return k.unpack, nil
	}

	var p *Pod
	if err = json.Unmarshal(data, &p); err == nil && p == nil {
		err = errors.New("workload: a pod must be an object")
	}
	if err == nil {
		d.shareWithFamily(p)
	}

	return func(*any) *Pod { return p }, err
}

// shareWithFamily saves the memory of what a newly decoded pod has in common with the previous one of its family. The
// pods of a StatefulSet have labels and claims of their own, and a webhook may give each pod anything.
func (d *podDecoder) shareWithFamily(p *Pod) {
	family := podFamily{p.Namespace, p.Owner}
	if like := d.latest.get(family); like != nil {
		shareEqualParts(reflect.ValueOf(p).Elem(), reflect.ValueOf(like).Elem())
	}

	d.latest.put(family, p)
}

// decodeWithTemplate returns nil unless data is a set's pod as this version of the program writes it. A cut inside a
// nested value leaves no valid JSON.
func (d *podDecoder) decodeWithTemplate(data []byte) *packedPod {
	c := jsonCursor{rest: data}
	namespace := c.readQuoted(`{"namespace":`)
	name := c.readString(`,"name":`)
	if len(namespace) == 0 {
		return nil
	}

	template := d.readTemplate(&c, namespace)
	if template == nil {
		return nil
	}

	number := c.readNumber(`,"number":`)
	k := &packedPod{template: template, name: name, number: int32(number)}
	index := int(c.readNumber(`,"index":`))
	node := c.readString(`,"node":`)
	if !c.skipText(`},"status":{`) || !bytes.HasPrefix(c.rest, []byte(`"created":`)) {
		return nil
	}

	s := c.readUsualStatus()
	switch phase, ends := slices.Index(usualPhases[:], s.Phase), string(c.rest) == "}}"; {
	case c.failed || number > math.MaxInt32:
		return nil
	case ends && phase >= 0 && s.Stop == "" && hasUsualTimes(&s) && index == 0 && node == "":
		k.created = packTime(s.Created)
		k.node = s.Node
		k.placement = s.Placement
		k.phase = uint8(phase)
		k.addrs = s.Addrs
		k.ready = s.Ready
		k.readySince = packTime(s.ReadySince)
		k.serial = s.Serial
		k.waited = uint32(s.Waited / time.Second)
		k.started = packSecond(s.Started)
		if s.Containers != nil || s.ImageID != "" {
			k.containers = &packedContainers{s.Containers, unique.Make(s.ImageID)}
		}
	default:
		k.unusual = (&unusualFields{index, node, s})
		if !ends && !decodeRestOfStatus(c.rest, &k.unusual.status) {
			return nil
		}
	}

	return k
}

// readTemplate reads from the owner to the origin's hash, or returns nil. Pods of one template tend to come in a row.
func (d *podDecoder) readTemplate(c *jsonCursor, namespace []byte) *Pod {
	if d.last != nil && d.last.Namespace == string(namespace) && bytes.HasPrefix(c.rest, d.key[len(namespace):]) {
		c.rest = c.rest[len(d.key)-len(namespace):]
		return d.last
	}

	members := c.rest
	end := bytes.LastIndex(c.rest, []byte(`,"origin":{"kind":`)) // the status is shorter than the template
	if end < 1 || !bytes.HasPrefix(members, []byte(`,"owner":`)) {
		return nil
	}

	c.rest = members[end:]
	kind := c.readQuoted(`,"origin":{"kind":`)
	created := c.readNumber(`,"created":`)
	hash := c.readQuoted(`,"template":`)
	if c.failed {
		return nil
	}

	d.key = append(append(d.key[:0], namespace...), members[:len(members)-len(c.rest)]...)
	fingerprint := d.hasher.fingerprint(d.key)
	d.last = d.templates.get(fingerprint)
	if d.last != nil {
		return d.last
	}

	d.last = decodeTemplate(members[1:end])
	if d.last == nil {
		return nil
	}

	d.last.Namespace = string(namespace)
	d.last.Origin = Origin{Kind: Kind(kind), Created: created, Template: string(hash)}

	d.shareWithFamily(d.last)
	d.templates.put(fingerprint, d.last)
	return d.last
}

// readUsualStatus reads the members that the status of a healthy pod has.
func (c *jsonCursor) readUsualStatus() PodStatus {
	return PodStatus{
		Created:    c.readTime(`"created":`),
		Serial:     c.readNumber(`,"serial":`),
		Node:       c.readString(`,"node":`),
		Placement:  c.readNumber(`,"placement":`),
		Waited:     time.Duration(c.readNumber(`,"waited":`)),
		Stop:       Stop(c.readString(`,"stop":`)),
		Stopping:   c.readTime(`,"stopping":`),
		Phase:      c.readPhase(),
		Addrs:      c.readAddrs(`,"addrs":[`),
		Ready:      c.skipText(`,"ready":true`),
		ReadySince: c.readTime(`,"readySince":`),
		Started:    c.readTime(`,"started":`),
		ImageID:    c.readString(`,"imageID":`),
		Containers: c.readUsualContainers(),
	}
}

// readUsualContainers reads nothing unless all containers have only the members that a healthy container has.
func (c *jsonCursor) readUsualContainers() []ContainerStatus {
	var buffer [4]ContainerStatus
	all, ahead := buffer[:0], *c
	for before := `,"containers":[{"name":`; ; before = `,{"name":` {
		name := ahead.readQuoted(before)
		if name == nil {
			return nil
		}

		all = append(all, ContainerStatus{
			Name:    string(name),
			Running: ahead.skipText(`,"running":true`),
			Ready:   ahead.skipText(`,"ready":true`),
			Started: ahead.readTime(`,"started":`),
			ImageID: ahead.readString(`,"imageID":`),
		})

		if ahead.failed || !ahead.skipText("}") {
			return nil
		}
		if ahead.skipText("]") {
			*c = ahead
			return slices.Clone(all)
		}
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
	return closed && bytes.HasPrefix(members, []byte(`,"`)) &&
		json.Unmarshal(append([]byte("{"), members[1:]...), s) == nil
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

// jsonCursor reads compact JSON whose members have a known order. Each method takes the text before its value, and
// returns the zero value if that text does not come next. A value in any but the plainest form sets failed.
type jsonCursor struct {
	rest   []byte
	failed bool
}

func (c *jsonCursor) skipText(text string) (ok bool) {
	ok = len(c.rest) >= len(text) && string(c.rest[:len(text)]) == text
	if ok {
		c.rest = c.rest[len(text):]
	}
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

	after := c.rest
	for len(after) > 0 && '0' <= after[0] && after[0] <= '9' {
		after = after[1:]
	}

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
		addrs = append(addrs, addr)
		c.failed = c.failed || err != nil
		if c.skipText("]") {
			return addrs
		}
	}

	c.failed = c.failed || addrs != nil
	return addrs
}
