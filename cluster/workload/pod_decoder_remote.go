package workload

import (
	"bytes"
	"slices"
)

// decodeRemotePod returns nil unless data is a pod of another node, as it is cut down for a worker: without an origin,
// and with little status. A worker has many more of those than of its own, and those of one set differ as little.
func (d *podDecoder) decodeRemotePod(data []byte) *packedPod {
	const statusStart = `,"status":{"node":`

	c := jsonCursor{rest: data}
	namespace := c.readQuoted(`{"namespace":`)
	k := &packedPod{name: c.readString(`,"name":`)}
	end := bytes.LastIndex(c.rest, []byte(statusStart))
	if len(namespace) == 0 || end < 1 || !bytes.HasPrefix(c.rest, []byte(`,"`)) {
		return nil
	}

	members := c.rest[:end]
	c.rest = c.rest[end:]
	k.node = c.readString(statusStart)
	k.addrs = c.readAddrs(`,"addrs":[`)
	k.ready = c.skipText(`,"ready":true`)
	if c.failed || string(c.rest) != "}}" {
		return nil
	}

	fingerprint := d.hasher.fingerprint(slices.Concat(namespace, members, []byte(statusStart))) // no set's ends so
	k.template = d.templates.get(fingerprint)
	if k.template != nil {
		return k
	}

	k.template = decodeTemplate(members[1:])
	if k.template == nil {
		return nil
	}

	k.template.Namespace = string(namespace)
	d.templates.put(fingerprint, k.template)
	return k
}
