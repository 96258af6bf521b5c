package main

import (
	"errors"
	"net/netip"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/dns"
	"github.com/clusterparts/clusterparts/examples/internal/manifests"
)

// The last valid version of every object is kept for reloads. A decoded object is several times larger than its
// records, so the types below hold only what a zone reads.

// objectKey is namespace/name.
type objectKey string

func (k objectKey) Key() string { return string(k) }

func (k objectKey) split() (namespace, name string) {
	namespace, name, _ = strings.Cut(string(k), "/")
	return namespace, name
}

type compactService struct {
	objectKey
	externalName string
	distribution clusterparts.Distribution
	vips         []netip.Addr
	ports        []clusterparts.ServicePort
	headless     bool
}

type compactSlice struct {
	objectKey
	service   string // its key
	ports     []clusterparts.EndpointPort
	endpoints string // address, hostname, zone and pod of each ready one, each after a byte with its length
}

type compactPod struct {
	objectKey
	addrs []netip.Addr // none if it is terminating or finished
}

func (l *zoneLoader) decodeService(obj manifests.Object) (clusterparts.Keyed, error) {
	var s clusterparts.Service
	err := obj.Decode(&s)
	return &compactService{objectKey(s.Key()), s.ExternalName, s.Distribution, s.VIPs, s.Ports, s.Headless}, err
}

func (l *zoneLoader) decodeSlice(obj manifests.Object) (clusterparts.Keyed, error) {
	var s clusterparts.EndpointSlice
	err := obj.Decode(&s)

	var packed []byte
	for _, e := range s.Endpoints {
		if !e.Ready {
			continue
		}
		if !l.opt.zone.EndpointPodNames {
			e.Pod = ""
		}

		for _, field := range []string{string(e.Addr.AsSlice()), e.Hostname, e.Zone, e.Pod} {
			field = field[:min(len(field), 255)] // which is still too long for a DNS name
			packed = append(append(packed, byte(len(field))), field...)
		}
	}

	return &compactSlice{objectKey(s.Key()), s.Namespace + "/" + s.Service, s.Ports, string(packed)}, err
}

func (l *zoneLoader) decodePod(obj manifests.Object) (clusterparts.Keyed, error) {
	var p clusterparts.Pod
	err := obj.Decode(&p)
	for _, field := range p.Unread {
		l.in.Say("%s: Pod %s: ignoring %s", obj.Source, p.Key(), field)
	}
	if p.Terminating || p.Finished {
		p.Addrs = nil
	}
	return &compactPod{objectKey(p.Key()), p.Addrs}, err
}

func (c *compactSlice) expand() *clusterparts.EndpointSlice {
	s := &clusterparts.EndpointSlice{Ports: c.ports}
	for rest := c.endpoints; rest != ""; {
		var fields [4]string
		for i := range fields {
			end := 1 + int(rest[0])
			fields[i], rest = rest[1:end], rest[end:]
		}

		addr, _ := netip.AddrFromSlice([]byte(fields[0]))
		s.Endpoints = append(s.Endpoints, clusterparts.Endpoint{
			Addr:     addr,
			Hostname: fields[1],
			Zone:     fields[2],
			Pod:      fields[3],
			Ready:    true,
		})
	}

	return s
}

func (c *compactService) expand(own []*compactSlice) clusterparts.Service {
	s := clusterparts.Service{
		ExternalName: c.externalName,
		Distribution: c.distribution,
		VIPs:         c.vips,
		Ports:        c.ports,
		Headless:     c.headless,
	}

	s.Namespace, s.Name = c.split()
	slices.SortFunc(own, func(a, b *compactSlice) int { return strings.Compare(a.Key(), b.Key()) })
	for _, slice := range own {
		s.Slices = append(s.Slices, slice.expand())
	}

	return s
}

// setZoneObjects passes the objects to the zone. The error joins its rejections of namespaces and pods; it logs those
// of services itself.
func setZoneObjects(zone *dns.Zone, objects map[string]clusterparts.Keyed) (err error) {
	byService := map[string][]*compactSlice{}
	for _, obj := range objects {
		if s, ok := obj.(*compactSlice); ok {
			byService[s.service] = append(byService[s.service], s)
		}
	}

	for _, obj := range objects {
		switch obj := obj.(type) {
		case clusterparts.Namespace:
			err = errors.Join(err, zone.SetNamespace(obj))
		case *compactService:
			_ = zone.SetService(obj.expand(byService[obj.Key()]))
		case *compactPod:
			namespace, name := obj.split()
			err = errors.Join(err, zone.SetPod(clusterparts.Pod{Namespace: namespace, Name: name, Addrs: obj.addrs}))
		}
	}

	return err
}

func deleteZoneObject(zone *dns.Zone, obj clusterparts.Keyed) error {
	switch obj.(type) {
	case clusterparts.Namespace:
		return zone.DeleteNamespace(obj.Key())
	case *compactService:
		return zone.DeleteService(obj.Key())
	case *compactPod:
		return zone.DeletePod(obj.Key())
	}
	return nil
}
