package kube

import (
	"cmp"
	"net"
	"slices"
	"strconv"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/routespec"
	"github.com/clusterparts/clusterparts/service/gateway"
)

func (b *ruleBuilder) buildWeightedBackend(ref *routespec.BackendReference) gateway.Backend {
	backend := b.buildBackend(&ref.ServiceReference)
	backend.Weight = int(*ref.Weight)
	return backend
}

// buildBackend returns an invalid backend if the reference cannot be followed, and notes why for the route's status.
func (b *ruleBuilder) buildBackend(ref *routespec.ServiceReference) gateway.Backend {
	var backend gateway.Backend
	var p *problem
	if id := targetID(&ref.NamespacedReference, b.route.namespace); !ref.RefersTo("", kindService) {
		p = problemf("InvalidKind", "%s %s is not a Service", ref.QualifiedKind(), ref.Name)
	} else {
		p = b.checkGrant(b.route.object, id)
		if p == nil {
			backend, p = b.resolveService(id, uint16(ref.Port), "")
		}
	}

	if p != nil {
		b.route.unresolved = cmp.Or(b.route.unresolved, p)
		return gateway.Backend{Invalid: p.message}
	}

	return backend
}

// resolveService finds a service's port by its number or else by its name, and applies its BackendTLSPolicy.
func (b *ruleBuilder) resolveService(id objectID, number uint16, name string) (gateway.Backend, *problem) {
	port, p := b.findServicePort(id, number, name)
	if p != nil {
		return gateway.Backend{}, p
	}

	if p := b.checkServiceGuards(id, port.Name); p != nil {
		return gateway.Backend{}, p
	}

	backend := gateway.Backend{Service: id.qualifiedName(), Port: port.Port}
	if host := externalHostOf(b.services[id]); host != "" {
		backend = gateway.Backend{Addrs: []string{net.JoinHostPort(host, strconv.Itoa(int(port.Port)))}}
	}

	if !b.usesTLS {
		return backend, nil
	}

	for _, policy := range b.servicePolicies[id] {
		if !slices.Contains(b.route.policies, policy) {
			b.route.policies = append(b.route.policies, policy)
		}
	}

	needsTLS := port.AppProtocol == "kubernetes.io/wss" || strings.EqualFold(port.AppProtocol, "https")
	switch policy := cmp.Or(b.policyByTarget[policyKey{id, port.Name}], b.policyByTarget[policyKey{id, ""}]); {
	case policy == nil && needsTLS && b.isHTTP:
		return backend, problemf("UnsupportedProtocol", "%v has appProtocol %s, which needs a BackendTLSPolicy",
			id, port.AppProtocol)
	case policy == nil:
	case policy.rejection != nil:
		return gateway.Backend{Invalid: policy.String() + ": " + policy.rejection.message}, nil
	case b.gateway.certificateProblem != nil:
		return gateway.Backend{
			Invalid: "the Gateway's client certificate: " + b.gateway.certificateProblem.message,
		}, nil
	default:
		backend.TLS = new(policy.settings)
		backend.TLS.Certificate = b.gateway.clientCertificate
	}

	return backend, nil
}

func (b *ruleBuilder) findServicePort(id objectID, number uint16, name string) (*clusterparts.ServicePort, *problem) {
	service := b.serviceFor(b.route.object, id)
	if service == nil {
		return nil, problemf("BackendNotFound", "%v does not exist", id)
	}
	if service.ExternalName != "" && !b.mayCall(externalHostOf(service)) {
		return nil, problemf("BackendNotFound",
			"%v has an ExternalName that is not among the external hosts that the operator allows", id)
	}

	reason := "BackendNotFound"
	for i := range service.Ports {
		if port := &service.Ports[i]; port.Port == number || number == 0 && port.Name == name {
			if cmp.Or(port.Protocol, clusterparts.TCP) == b.protocol {
				return port, nil
			}
			reason = "UnsupportedProtocol"
		}
	}

	if service.ExternalName != "" && number != 0 { // it need not list its ports
		return &clusterparts.ServicePort{Port: number}, nil
	}

	return nil, problemf(reason, "%v has no %s port %s", id, b.protocol, cmp.Or(name, strconv.Itoa(int(number))))
}

func externalHostOf(s *clusterparts.Service) string { return strings.TrimSuffix(s.ExternalName, ".") }

// mayCall reports whether Options.ExternalHosts has a host.
func (t *translator) mayCall(host string) bool {
	isHost := routespec.CheckNotIP(host) != "" && !strings.Contains(host, "%") ||
		routespec.CheckHostname(host) == "" && !isWildcard(host)
	return isHost && slices.ContainsFunc(t.options.ExternalHosts, func(pattern string) bool {
		if pattern == "*" && t.options.Boundary != nil {
			return !mayBeInside(host)
		}
		return coversHost(routespec.Hostname(pattern), routespec.Hostname(host))
	})
}
