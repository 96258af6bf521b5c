package kube

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/routespec"
	"github.com/clusterparts/clusterparts/service/gateway"
)

// AnnotationGRPCWeb, with the value "true" on an Ingress, HTTPRoute or GRPCRoute, makes the gateway translate gRPC-Web
// requests to gRPC.
const AnnotationGRPCWeb = "clusterparts.github.io/grpc-web"

// Handled is returned by Options.ExtendRoute, instead of nil, to name the annotations of the source that ExtendRoute
// has dealt with. Those annotations then do not make the route answer 500. Handled is not a failure.
type Handled []string

func (h Handled) Error() string { return "kube: handled " + strings.Join(h, ", ") }

// refusal is why routes answer 500: something may guard them in another controller, and is not enforced here.
type refusal struct {
	source     *object
	path       string // in source
	annotation string // that ExtendRoute can handle; empty: none
	reason     string
	isHostWide bool                      // it holds for all Ingresses of the source's hosts
	isMetBy    func(*gateway.Route) bool // nil: by no route
	isReported bool
}

func (r *refusal) String() string { return fmt.Sprintf("%v: %s: %s", r.source, r.path, r.reason) }

// firstStanding returns the first refusal that holds for a route after ExtendRoute, or nil. It reports all that do.
func (t *translator) firstStanding(
	refusals []*refusal, source *object, handled Handled, route *gateway.Route,
) (first *refusal) {
	for _, r := range refusals {
		if r.source == source && r.annotation != "" && slices.Contains(handled, r.annotation) ||
			r.isMetBy != nil && r.isMetBy(route) {
			continue
		}

		t.noteShared(r)
		first = cmp.Or(first, r)
		if !r.isReported {
			scope := "its requests are"
			if r.isHostWide {
				scope = "all requests for its hosts are"
			}
			r.isReported = true
			t.warn(r.source, r.path, "%s; %s refused (500)", r.reason, scope)
		}
	}

	return first
}

// isWaived reports whether the operator has named an annotation of an object, or the kind of a policy.
func (t *translator) isWaived(name string, of objectID) bool {
	return slices.ContainsFunc(t.options.Waive, func(waiver string) bool {
		pattern, only, isLimited := strings.Cut(waiver, "@")
		return matchesName(pattern, name) && (!isLimited || only == of.qualifiedName())
	})
}

func matchesName(pattern, name string) bool {
	start, isOpen := strings.CutSuffix(pattern, "*")
	return name == pattern || isOpen && strings.HasPrefix(name, start)
}

// otherControllers are parts of the prefixes of annotations that tell some ingress or gateway controller what to do.
var otherControllers = strings.Fields(`ingress nginx haproxy traefik konghq contour apisix gke.io zalando cilium envoyproxy istio.io
	getambassador kgateway solo.io higress ngrok f5.com ako.vmware citrix tyk.io bunkerweb k8s.aws networking.azure.io router.openshift.io`)

func containsOneOf(s string, parts ...string) bool {
	return slices.ContainsFunc(parts, func(part string) bool { return strings.Contains(s, part) })
}

func isForeign(key string) bool {
	prefix, _, _ := strings.Cut(key, "/")
	return containsOneOf(prefix, otherControllers...) ||
		strings.HasPrefix(key, "kubernetes.io/ingress.") && key != annotationClass
}

// annotationSet reads the annotations of one object.
type annotationSet struct {
	translator *translator
	object     *object
	values     map[string]annotation // those of ingress-nginx that count, by their names without the prefix
	refusals   []*refusal
	hasNginx   bool // the object itself has one with nginxPrefix
	hasTraefik bool // one of Traefik's is refused
}

type annotation struct{ key, value string }

// readAnnotations sorts out the foreign annotations. Those to honour are left in values, and only an Ingress has any.
func (t *translator) readAnnotations(o *object) *annotationSet {
	a := &annotationSet{translator: t, object: o}
	if len(o.annotations) == 0 {
		return a
	}

	for _, key := range slices.Sorted(maps.Keys(o.annotations)) {
		if isForeign(key) && !t.isWaived(key, o.objectID) {
			a.classify(key, o.annotations[key])
		}
	}

	return a
}

// refuseUndecoded is for an invalid object. A guard is missing from its annotations if the value lacks its quotes, or
// if they all stand in the wrong place. The mark of a canary is left out: as a guard it would take the requests of the
// main Ingress.
func (a *annotationSet) refuseUndecoded() {
	if a.object.err == nil {
		return
	}

	const reason = "cannot be read, and may restrict access"
	for _, fault := range appendFieldErrors(nil, "", a.object.err) {
		key, isOne := strings.CutPrefix(fault.Path, "metadata.annotations.")
		row, isKnown := annotationRows()[strings.TrimPrefix(key, nginxPrefix)]
		mayGuard := !isKnown || row.treatment == refused || row.treatment == guard && key != nginxPrefix+"canary"
		switch {
		case isOne && mayGuard && isForeign(key) && !a.translator.isWaived(key, a.object.objectID):
			a.refuseKey(key, reason)
		case !isOne && strings.Contains(fault.Path, "annotation"):
			a.refusals = append(a.refusals, &refusal{source: a.object, path: fault.Path, reason: reason})
		}
	}
}

func (a *annotationSet) classify(key, value string) {
	t, path := a.translator, "metadata.annotations."+key
	name, isNginx := strings.CutPrefix(key, nginxPrefix)
	a.hasNginx = a.hasNginx || isNginx
	if !isNginx {
		name, value = nginxTwinOf(key, value)
		_, short, _ := strings.Cut(key, "/")
		twin, has := a.object.annotations[nginxPrefix+short]
		if has && twin == value && !t.isWaived(nginxPrefix+short, a.object.objectID) {
			return // charts write one setting for several controllers
		}
	}

	row, isKnown := annotationRows()[name]
	switch {
	case !isKnown && slices.ContainsFunc(harmlessElsewhere, func(pattern string) bool {
		return matchesName(pattern, key)
	}):
	case !isKnown && isNginx:
		a.refuseKey(key,
			"is no annotation of ingress-nginx that is known here; if it is misspelled, it may be meant to restrict access")
	case !isKnown:
		a.hasTraefik = a.hasTraefik || strings.Contains(key, "traefik")
		a.refuseKey(key, "is meant for another controller, where it may restrict access")
	case row.treatment == refused && (value == "false" || strings.TrimSpace(value) == ""):
	case row.treatment == refused:
		a.refuseKey(key, row.remark)
	case row.treatment == dropped && (value == "off" || value == "true"): // what holds here anyway
	case row.treatment == dropped:
		t.warn(a.object, path, "is not honoured: %s", row.remark)
	case row.treatment == guard && a.object.kind != kindIngress:
		a.refuseKey(key, "is honoured only on an Ingress")
	case row.treatment == honoured && a.object.kind != kindIngress:
		t.warn(a.object, path, "is honoured only on an Ingress")
	default:
		if _, has := a.values[name]; isNginx || !has {
			a.set(name, annotation{key, value})
		}
		if row.remark != "" {
			t.note(a.object, path, row.remark)
		}
	}
}

func (a *annotationSet) set(name string, to annotation) {
	if a.values == nil {
		a.values = map[string]annotation{}
	}
	a.values[name] = annotation{to.key, strings.TrimSpace(to.value)}
}

// nginxTwinOf returns the annotation of ingress-nginx that means the same as another controller's, or no name.
func nginxTwinOf(key, value string) (name, twinValue string) {
	switch name, _ := strings.CutPrefix(key, "ingress.kubernetes.io/"); name {
	case "ssl-redirect", "force-ssl-redirect", "proxy-body-size", "whitelist-source-range":
		return name, value
	case "kubernetes.io/ingress.allow-http":
		return "force-ssl-redirect", fmt.Sprint(value != "true")
	case "traefik.ingress.kubernetes.io/router.tls":
		return "force-ssl-redirect", value
	}
	return "", value
}

func (a *annotationSet) refuseKey(key, reason string) *refusal {
	r := &refusal{
		source: a.object, path: "metadata.annotations." + key, annotation: key, reason: reason,
		isHostWide: a.object.kind == kindIngress &&
			containsOneOf(key, "server-snippet", "auth-tls", "frontend", "tls.options"),
	}
	a.refusals = append(a.refusals, r)
	return r
}

func (a *annotationSet) wantsGRPCWeb() bool {
	value, has := a.object.annotations[AnnotationGRPCWeb]
	if has && value != "true" && value != "false" {
		a.translator.warn(a.object, "metadata.annotations."+AnnotationGRPCWeb,
			`is not honoured: must be "true" or "false"`)
	}
	return value == "true"
}

// sourceRanges limits the clients of a load balancer. Controllers copy it from a Gateway to the Service that they make
// for it.
const sourceRanges = "service.beta.kubernetes.io/load-balancer-source-ranges"

// refusalsOfParent returns those that come from the annotations of a Gateway or ListenerSet, and hold for all its
// routes.
func (t *translator) refusalsOfParent(o *object) []*refusal {
	a := t.readAnnotations(o)
	if t.isWaived(sourceRanges, o.objectID) {
		return a.refusals
	}

	const reason = "limits the clients of a load balancer, and is not enforced"
	if o.annotations[sourceRanges] != "" {
		a.refuseKey(sourceRanges, reason)
	}

	spec, is := o.body.(*routespec.Gateway)
	if is && spec.Infrastructure != nil && spec.Infrastructure.Annotations[sourceRanges] != "" {
		a.refuseKey(sourceRanges, reason).path = "spec.infrastructure.annotations." + sourceRanges
	}

	return a.refusals
}

// serviceGuards are the annotations of a Service that make other controllers check its requests, or prove who they are.
var serviceGuards = []string{
	"konghq.com/plugins", "konghq.com/client-cert", "cloud.google.com/backend-config",
	"beta.cloud.google.com/backend-config",
}

// guardsOfService returns the annotations of a service that a translation reads, or nil.
func guardsOfService(s *clusterparts.Service) (guards map[string]string) {
	for _, key := range append(slices.Clip(serviceGuards), AnnotationShareService) {
		if value, has := s.Annotations[key]; has {
			if guards == nil {
				guards = map[string]string{}
			}
			guards[key] = value
		}
	}
	return guards
}
