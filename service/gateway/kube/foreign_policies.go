package kube

import (
	"cmp"
	"encoding/json"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/internal/manifest"
)

// foreignPolicy is the body of an object of an unknown kind that attaches to what is served here.
type foreignPolicy struct{ Targets []foreignTarget }

// foreignTarget has a name, or else selects by labels. Its group is not compared, and nor are matchExpressions: to take
// too much for guarded is the safe error.
type foreignTarget struct {
	Kind        string            `json:"kind"`
	Namespace   string            `json:"namespace"`
	Name        string            `json:"name"`
	SectionName string            `json:"sectionName"`
	MatchLabels map[string]string `json:"matchLabels"`
}

var targetKinds = []string{
	kindGatewayClass, kindGateway, kindListenerSet, kindHTTPRoute, kindGRPCRoute, kindTLSRoute, kindTCPRoute,
	kindUDPRoute, kindIngress,
	kindService,
}

// harmlessPolicies are the kinds that are known to guard nothing.
var harmlessPolicies = strings.Fields(`HealthCheckPolicy.networking.gke.io HealthCheckPolicy.alb.networking.azure.io
	ObservabilityPolicy.gateway.nginx.org UpstreamSettingsPolicy.gateway.nginx.org Telemetry.telemetry.istio.io DNSPolicy.kuadrant.io
	TLSPolicy.kuadrant.io XBackendTrafficPolicy.gateway.networking.x-k8s.io BackendLBPolicy.gateway.networking.k8s.io Canary.flagger.app`)

// decodeForeignPolicy returns nil if the object attaches to nothing of ours. Its schema is unknown, so nothing in it is
// an error.
func decodeForeignPolicy(data []byte, given, typ manifest.TypeMeta) *object {
	var document struct {
		Metadata struct{ Namespace, Name string }
		Spec     struct {
			TargetRef                   foreignTarget
			TargetRefs, TargetSelectors []foreignTarget
		}
	}

	_ = json.Unmarshal(data, &document) // it fills in what fits
	spec, namespace := &document.Spec, cmp.Or(document.Metadata.Namespace, "default")
	targets := slices.DeleteFunc(slices.Concat(spec.TargetRefs, spec.TargetSelectors, []foreignTarget{spec.TargetRef}),
		func(target foreignTarget) bool { return !slices.Contains(targetKinds, target.Kind) })

	group, _, hasGroup := strings.Cut(typ.APIVersion, "/")
	if len(targets) == 0 || !hasGroup || typ.Kind == "" {
		return nil
	}

	for i := range targets {
		targets[i].Namespace = cmp.Or(targets[i].Namespace, namespace)
		if targets[i].Kind == kindGatewayClass {
			targets[i].Namespace = ""
		}
	}

	id := objectID{typ.Kind + "." + group, namespace, document.Metadata.Name}
	return &object{
		objectID: id,
		key:      Key(id.kind, id.namespace, id.name),
		body:     &foreignPolicy{targets},
		manifest: compactManifest(data, given, typ),
	}
}

// attachedPolicy is one target of a foreign policy.
type attachedPolicy struct {
	foreignTarget
	*refusal
	isHarmless bool
}

func (t *translator) indexForeignPolicies() {
	var policies []*object
	for _, objects := range t.byKind {
		if _, is := objects[0].body.(*foreignPolicy); is {
			policies = append(policies, objects...)
		}
	}

	slices.SortFunc(policies, compareAge)
	t.attachedPolicies = map[objectID][]attachedPolicy{}
	for _, o := range policies {
		if t.isWaived(o.kind, o.objectID) {
			continue
		}

		for _, target := range o.body.(*foreignPolicy).Targets {
			id := objectID{target.Kind, target.Namespace, target.Name}
			r := &refusal{source: o, path: "spec", reason: "is not enforced, and may restrict access to " + id.String()}
			t.attachedPolicies[id] = append(t.attachedPolicies[id], attachedPolicy{
				target,
				r,
				slices.Contains(harmlessPolicies, o.kind),
			})
		}
	}
}

// policiesOn returns a refusal for each foreign policy that may guard a section of an object, and warns of the others.
func (t *translator) policiesOn(id objectID, labels map[string]string, section string) (refusals []*refusal) {
	if len(t.attachedPolicies) == 0 {
		return nil
	}

	for _, p := range slices.Concat(t.attachedPolicies[id], t.attachedPolicies[objectID{id.kind, id.namespace, ""}]) {
		isTarget := p.SectionName == "" || p.SectionName == section
		for key, value := range p.MatchLabels {
			// A Controller does not keep a service's labels.
			isTarget = isTarget && (id.kind == kindService || labels[key] == value)
		}

		if isTarget && p.isHarmless {
			t.noteShared(p.refusal)
		}

		switch {
		case isTarget && !p.isHarmless:
			refusals = append(refusals, p.refusal)
		case isTarget && !p.isReported:
			p.isReported = true
			t.warn(p.source, p.path, "is not honoured for %v", id)
		}
	}

	return refusals
}

// policiesAbove returns the refusals that come from the listeners of a route, their Gateways and their classes.
func (t *translator) policiesAbove(listeners []*listenerState) (refusals []*refusal) {
	for _, l := range listeners {
		g := l.owner.gateway
		refusals = slices.Concat(refusals, l.refusals, l.owner.refusals,
			t.policiesOn(l.owner.objectID, l.owner.labels, string(l.spec.Name)),
			t.policiesOn(g.objectID, g.labels, ""),
			t.policiesOn(objectID{kindGatewayClass, "", string(g.spec.GatewayClassName)}, nil, ""))
	}
	return refusals
}

// checkServiceGuards returns why a service's port must get no requests, or nil.
func (t *translator) checkServiceGuards(id objectID, portName string) *problem {
	if r := t.firstStanding(t.policiesOn(id, nil, portName), nil, nil, nil); r != nil {
		return problemf("RefNotPermitted", "%v", r)
	}

	for _, key := range serviceGuards {
		if _, has := t.services[id].Annotations[key]; has && !t.isWaived(key, id) {
			return problemf("RefNotPermitted",
				"%v has the annotation %s, which may restrict access in another controller", id, key)
		}
	}

	return nil
}
