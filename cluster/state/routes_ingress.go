package state

import (
	"cmp"
	"fmt"
	"math"
	"strings"

	"github.com/clusterparts/clusterparts/internal/manifest"
	"github.com/clusterparts/clusterparts/internal/routespec"
)

// checkIngress finds the usual mistakes in the spec of an Ingress, so that they do not replace an Ingress that works.
// The fields of the spec must have the right names and types. The gateways apply the other rules.
func checkIngress(data []byte) (faults manifest.Faults) {
	var spec routespec.Ingress
	dropped := map[string]string{} // why the decoder has left a value out, by path
	for _, f := range manifest.Decode(data, &spec) {
		dropped[f.Path] = f.Reason
	}

	if spec.DefaultBackend != nil {
		checkIngressBackend(&faults, "defaultBackend", spec.DefaultBackend)
	} else if len(spec.Rules) == 0 {
		faults.Add("", "must have a defaultBackend or rules")
	}

	for i, entry := range spec.TLS {
		for j, host := range entry.Hosts {
			if host == "" {
				path := fmt.Sprintf("tls[%d].hosts[%d]", i, j)
				faults.Add(path, cmp.Or(dropped[path], "must not be empty"))
			}
		}
		if entry.SecretName != "" {
			faults.Check(fmt.Sprintf("tls[%d].secretName", i), manifest.DNSSubdomain(entry.SecretName))
		}
	}

	for i, rule := range spec.Rules {
		if rule.Host != "" {
			faults.Check(fmt.Sprintf("rules[%d].host", i), routespec.CheckRuleHost(rule.Host))
		}
		if rule.HTTP == nil {
			continue
		}

		for j, p := range rule.HTTP.Paths {
			checkIngressPath(&faults, fmt.Sprintf("rules[%d].http.paths[%d]", i, j), p)
		}
	}

	return faults
}

func checkIngressPath(faults *manifest.Faults, at string, p routespec.IngressPath) {
	isFree := p.PathType == routespec.PathImplementationSpecific
	if !isFree && p.PathType != routespec.MatchExact && p.PathType != routespec.PathPrefix {
		faults.Addf(at+".pathType", "is %q; must be one of Exact, Prefix, ImplementationSpecific", p.PathType)
	}
	if !strings.HasPrefix(p.Path, "/") && (p.Path != "" || !isFree) {
		faults.Add(at+".path", `must begin with "/"`)
	}

	checkIngressBackend(faults, at+".backend", &p.Backend)
}

func checkIngressBackend(faults *manifest.Faults, at string, b *routespec.IngressBackend) {
	if (b.Resource == nil) == (b.Service == nil) {
		faults.Add(at, "must have either service or resource")
		return
	}
	if b.Service == nil {
		return
	}

	port := b.Service.Port
	if port.Number < 0 || port.Number > math.MaxUint16 {
		faults.Addf(at+".service.port.number", "is %d; must be between 1 and 65535", port.Number)
		return
	}

	faults.Check(at+".service.name", manifest.DNSLabel(b.Service.Name))
	if (port.Name == "") == (port.Number == 0) {
		faults.Add(at+".service.port", "must have either name or number")
	}
}
