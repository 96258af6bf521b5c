package clusterparts

import (
	"encoding/json"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/clusterparts/clusterparts/internal/manifest"
)

// UnmarshalJSON strictly decodes and validates a discovery.k8s.io/v1 EndpointSlice. The error joins a [*FieldError] for
// each invalid field. The addressType FQDN is rejected, because no data plane can use it.
func (s *EndpointSlice) UnmarshalJSON(data []byte) error {
	v, err := decodeObject(data, &kubeSlice{}, discoveryV1, "EndpointSlice", (*EndpointSlice).validateFields)
	if err == nil {
		*s = v
	}
	return err
}

func (k *kubeSlice) toValue(f *manifest.Faults) EndpointSlice {
	k.sourcePaths = sourcePaths{} // not nil: missing addresses are reported here, not again by validateFields
	s := EndpointSlice{
		Namespace: namespaceOrDefault(&k.Metadata), Name: k.Metadata.Name,
		Service: k.Metadata.Labels[LabelServiceName], ManagedBy: k.Metadata.Labels[LabelManagedBy],
		Labels: maps.Clone(Labels(k.Metadata.Labels)), IPv6: k.AddressType == string(IPv6),
	}

	delete(s.Labels, LabelServiceName)
	delete(s.Labels, LabelManagedBy)
	s.Labels = nilIfEmpty(s.Labels)
	if k.AddressType != string(IPv4) && k.AddressType != string(IPv6) {
		f.Addf("addressType", "is %q, must be IPv4 or IPv6", k.AddressType)
	}

	for i, p := range k.Ports {
		ep := EndpointPort{Name: valueOrZero(p.Name), Protocol: Protocol(valueOrZero(p.Protocol)).orTCP()}
		ep.AppProtocol = decodeOptional(f, fmt.Sprintf("ports[%d].appProtocol", i), p.AppProtocol)
		if p.Port != nil {
			ep.Port = decodePort(f, fmt.Sprintf("ports[%d].port", i), *p.Port)
		}
		s.Ports = append(s.Ports, ep)
	}

	for i := range k.Endpoints {
		s.Endpoints = append(s.Endpoints, k.Endpoints[i].toEndpoint(f, fmt.Sprintf("endpoints[%d]", i)))
	}

	decodeWeights(f, k.Metadata.Annotations[AnnotationWeights], s.Endpoints)
	return s
}

func (k *kubeEndpoint) toEndpoint(f *manifest.Faults, path string) Endpoint {
	e := Endpoint{
		Hostname: valueOrZero(k.Hostname), Node: valueOrZero(k.NodeName), Zone: valueOrZero(k.Zone),
		Ready:       k.Conditions.Ready == nil || *k.Conditions.Ready,
		Serving:     k.Conditions.Serving == nil || *k.Conditions.Serving,
		Terminating: valueOrZero(k.Conditions.Terminating),
	}

	switch as := decodeAddrs(f, path+".addresses", k.Addresses); {
	case len(as) == 0:
		f.Add(path+".addresses", "must have an address")
	case len(as) > 100:
		f.Add(path+".addresses", "must be no more than 100")
	default:
		e.Addr = as[0]
	}

	if t := k.TargetRef; t != nil && t.Kind == "Pod" {
		e.Pod = t.Name
	}

	if h := k.Hints; h != nil {
		for _, z := range h.ForZones {
			e.ForZones = append(e.ForZones, z.Name)
		}
		for _, n := range h.ForNodes {
			e.ForNodes = append(e.ForNodes, n.Name)
		}
	}

	return e
}

func decodeWeights(f *manifest.Faults, text string, es []Endpoint) {
	if text == "" {
		return
	}

	path := fmt.Sprintf("metadata.annotations[%s]", AnnotationWeights)
	weights := map[netip.Addr][]uint8{}
	for part := range strings.SplitSeq(text, ",") {
		name, number, _ := strings.Cut(strings.TrimSpace(part), "=")
		a, addrErr := netip.ParseAddr(name)
		weight, err := strconv.ParseUint(number, 10, 8)
		if addrErr != nil || err != nil || weight < 1 || weight > 100 {
			f.Addf(path, "%q must be an address, '=' and a weight from 1 to 100", part)
			continue
		}

		weights[a] = append(weights[a], uint8(weight))
	}

	// An address's last entry is for its last endpoint, and its first entry for all endpoints that have none left. The
	// weight of an address that is no longer in the slice is ignored.
	for i, e := range slices.Backward(es) {
		if left := weights[e.Addr]; len(left) > 0 {
			es[i].Weight = left[len(left)-1]
			weights[e.Addr] = left[:max(len(left)-1, 1)]
		}
	}
}

func encodeWeights(es []Endpoint) map[string]string {
	if !slices.ContainsFunc(es, func(e Endpoint) bool { return e.Weight != 0 }) {
		return nil
	}

	weights := map[string][]uint8{} // by the beginning of their entries
	for _, e := range es {
		head := e.Addr.String() + "="
		weights[head] = append(weights[head], e.Weight)
	}

	var entries []string
	for _, head := range slices.Sorted(maps.Keys(weights)) {
		list := weights[head]
		if slices.Max(list) == 0 {
			continue
		}
		if slices.Min(list) == slices.Max(list) {
			list = list[:1]
		}

		for _, weight := range list {
			entries = append(entries, head+strconv.Itoa(int(max(weight, 1))))
		}
	}

	return map[string]string{AnnotationWeights: strings.Join(entries, ",")}
}

// MarshalJSON encodes a discovery.k8s.io/v1 EndpointSlice.
func (s EndpointSlice) MarshalJSON() ([]byte, error) {
	k := kubeSlice{
		TypeMeta: manifest.TypeMeta{APIVersion: discoveryV1, Kind: "EndpointSlice"},
		Metadata: manifest.Meta{
			Namespace:   s.Namespace,
			Name:        s.Name,
			Labels:      maps.Clone(s.Labels),
			Annotations: encodeWeights(s.Endpoints),
		},
		AddressType: string(IPv4), Endpoints: []kubeEndpoint{}, Ports: []kubeEndpointPort{},
	}
	if s.IPv6 {
		k.AddressType = string(IPv6)
	}

	for label, v := range map[string]string{LabelServiceName: s.Service, LabelManagedBy: s.ManagedBy} {
		if v != "" {
			if k.Metadata.Labels == nil {
				k.Metadata.Labels = map[string]string{}
			}
			k.Metadata.Labels[label] = v
		}
	}

	for _, p := range s.Ports {
		name, protocol := p.Name, string(p.Protocol.orTCP())
		k.Ports = append(k.Ports, kubeEndpointPort{
			Name:        &name,
			Protocol:    &protocol,
			Port:        pointerOrNil(int32(p.Port)),
			AppProtocol: pointerOrNil(p.AppProtocol),
		})
	}

	for _, e := range s.Endpoints {
		ke := kubeEndpoint{
			Addresses: []string{e.Addr.String()}, Conditions: kubeConditions{&e.Ready, &e.Serving, &e.Terminating},
			Hostname: pointerOrNil(e.Hostname), NodeName: pointerOrNil(e.Node), Zone: pointerOrNil(e.Zone),
		}
		if e.Pod != "" {
			ke.TargetRef = &kubeReference{Kind: "Pod", Namespace: s.Namespace, Name: e.Pod}
		}

		if len(e.ForZones)+len(e.ForNodes) > 0 {
			ke.Hints = &kubeHints{}
			for _, z := range e.ForZones {
				ke.Hints.ForZones = append(ke.Hints.ForZones, kubeName{z})
			}
			for _, n := range e.ForNodes {
				ke.Hints.ForNodes = append(ke.Hints.ForNodes, kubeName{n})
			}
		}

		k.Endpoints = append(k.Endpoints, ke)
	}

	return json.Marshal(k)
}
