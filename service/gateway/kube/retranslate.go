package kube

import (
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/routespec"
	"github.com/clusterparts/clusterparts/service/gateway"
)

// HTTPRoutes, GRPCRoutes and Ingresses bear on each other only through their hosts. So a change is translated together
// with all that is linked to it by hosts, by the steps of Translate, once as it was and once as it is. Whatever reaches
// further, such as a change of a listener, gives up and leaves the work to Translate.

// change is the new state of an object, of a service, or of a host in Boundary.Owners. What is nil does not exist.
type change struct {
	valid, refused *object
	service        *clusterparts.Service
	owners         []string
}

// patch turns one Translation into the next.
type patch struct {
	members map[objectID]bool // the objects that have been translated again
	removed []string          // the routes that they had
	*Translation
}

func isHostBound(kind string) bool {
	return kind == kindHTTPRoute || kind == kindGRPCRoute || kind == kindIngress
}

// noteRead records that the translation of reader depends on whether and how id exists. A nil reader is not one object.
func (t *translator) noteRead(reader *object, id objectID) {
	if t.readers == nil {
		return
	}

	var by objectID // not the object, which would stay in memory when it has been replaced
	if reader != nil {
		by = reader.objectID
	}

	if readers := t.readers[id]; len(readers) == 0 || readers[len(readers)-1] != by {
		t.readers[id] = append(readers, by)
	}
}

func (t *translator) serviceFor(reader *object, id objectID) *clusterparts.Service {
	t.noteRead(reader, id)
	return t.services[id]
}

// noteShared is called for each refusal that applies. One that many objects can share is reported by whichever meets it
// first.
func (t *translator) noteShared(r *refusal) { t.needsAll = t.needsAll || !isHostBound(r.source.kind) }

// hostKey is a host pattern as far as it links the objects of a kind. HTTPRoutes and GRPCRoutes share theirs.
type hostKey struct {
	isIngress bool
	host      routespec.Hostname
}

// hostKeysOf may name more hosts than an object uses, but never fewer.
func (t *translator) hostKeysOf(o *object) (keys []hostKey) {
	var hosts []string
	if spec, isIngress := o.body.(*routespec.Ingress); isIngress {
		const alias = "server-alias"
		aliases := strings.TrimSpace(o.annotations[nginxPrefix+alias]) + "," +
			strings.TrimSpace(t.options.DefaultAnnotations[alias])
		hosts = append(spec.ServedHosts(), splitList(aliases)...)
		if spec.DefaultBackend != nil { // it may take all other hosts
			hosts = append(hosts, "")
		}
	} else {
		hosts = toStrings(newRouteState(o).hostnames)
		if len(hosts) == 0 {
			hosts = []string{""}
		}
		hosts = append(hosts, toStrings(o.remains.hosts)...)
		hosts = append(hosts, t.listInheritedHosts(o)...)
	}

	for _, host := range hosts {
		if o.kind != kindIngress {
			keys = append(keys, hostKey{host: routespec.Hostname(strings.ToLower(host))})
		}
		if o.kind == kindIngress || t.hosts.isEnforced() && host != "" { // all kinds compete for being a host's owner
			keys = append(keys, ingressKeyOf(host))
		}
	}

	return keys
}

func ingressKeyOf(host string) hostKey {
	host = strings.ToLower(host)
	for strings.HasPrefix(host, "www.") {
		host = host[len("www."):] // for from-to-www-redirect
	}

	return hostKey{isIngress: true, host: routespec.Hostname(host)}
}

// versionsOf returns the value of an object that counts, and an invalid one that came after it.
func (t *translator) versionsOf(id objectID) []*object { return versions(t.objects[id], t.refused[id]) }

func versions(valid, refused *object) []*object {
	return slices.DeleteFunc(slices.Compact([]*object{valid, refused}), func(o *object) bool { return o == nil })
}

// prepareForChanges follows a whole translation that has noted its readers.
func (t *translator) prepareForChanges() {
	t.byHost, t.countByKind = make(map[hostKey][]*object, len(t.objects)), map[string]int{}
	for _, kind := range [...]string{kindHTTPRoute, kindGRPCRoute, kindIngress} {
		for _, o := range t.byKind[kind] {
			t.linkObject(o.objectID)
		}
	}
	t.byKind = map[string][]*object{kindIngressClass: t.byKind[kindIngressClass]}
	t.result, t.warned = nil, nil
	t.allowance = 1000 + len(t.objects)/4
}

func (t *translator) linkObject(id objectID) {
	for _, o := range t.versionsOf(id) {
		t.countByKind[o.kind]++
		for _, key := range t.hostKeysOf(o) {
			t.byHost[key] = append(t.byHost[key], o)
		}
	}
}

func (t *translator) unlinkObject(id objectID) {
	for _, o := range t.versionsOf(id) {
		t.countByKind[o.kind]--
		for _, key := range t.hostKeysOf(o) {
			t.byHost[key] = slices.DeleteFunc(t.byHost[key], func(other *object) bool { return other == o })
			if len(t.byHost[key]) == 0 {
				delete(t.byHost, key)
			}
		}
	}
}

// retranslate returns nil if all must be translated again. t is then of no further use.
func (t *translator) retranslate(changes map[objectID]change, now time.Time) *patch {
	members, ok := t.findMembers(changes)
	if !ok {
		return nil
	}

	t.now, t.needsAll = now.UTC().Truncate(time.Second), false
	ingresses := t.selectMembers(members, -1)
	claims := t.groupClaimsByHost(ingresses)
	before, effects := t.translateMembers(ingresses)

	for id, c := range changes {
		t.applyChange(id, c)
	}

	ingresses = t.selectMembers(members, +1)
	hosts, ok := t.resettleHosts(claims, t.groupClaimsByHost(ingresses), changes)
	if !ok {
		return nil
	}

	after, newEffects := t.translateMembers(ingresses)
	if t.needsAll || !reflect.DeepEqual(effects, newEffects) {
		return nil
	}

	t.reportHiddenGuards()
	t.reportGateways()
	t.reportPolicies()

	p := &patch{members: members, Translation: after}
	for _, route := range before.Spec.Routes {
		p.removed = append(p.removed, route.Name)
	}

	p.removed = append(p.removed, t.closeHostsAgain(hosts)...)
	return p
}

func (t *translator) applyChange(id objectID, c change) {
	if id.kind == kindOwners {
		t.hosts.given[id.name] = c.owners
		return
	}

	if id.kind == kindService {
		t.services[id] = c.service
		if c.service == nil {
			delete(t.services, id)
		}
		return
	}

	if isHostBound(id.kind) {
		t.unlinkObject(id)
		defer t.linkObject(id)
	}

	delete(t.objects, id)
	delete(t.refused, id)
	if c.refused != nil {
		t.objects[id], t.refused[id] = c.refused, c.refused
	}
	if c.valid != nil {
		t.objects[id] = c.valid
	}
}

// findMembers returns the objects whose translation may change, or false if that is not confined to a few that are
// bound to hosts.
func (t *translator) findMembers(changes map[objectID]change) (members map[objectID]bool, ok bool) {
	members = map[objectID]bool{}
	var queue []*object
	join := func(id objectID) {
		if !members[id] {
			members[id], queue = true, append(queue, t.versionsOf(id)...)
		}
	}

	for id, c := range changes {
		if id.kind == kindOwners {
			t.visitLinked(ingressKeyOf(id.name), kindIngress, join)
		} else if isHostBound(id.kind) {
			join(id)
			queue = append(queue, versions(c.valid, c.refused)...)
		} else if id.kind != kindService &&
			slices.ContainsFunc(append(t.versionsOf(id), versions(c.valid, c.refused)...), countsUnread) {
			return nil, false
		}

		for _, reader := range t.readers[id] {
			if !isHostBound(reader.kind) {
				return nil, false
			}
			join(reader)
		}
	}

	type visit struct {
		hostKey
		kind string
	}

	isVisited := map[visit]bool{}
	for i := 0; i < len(queue) && len(members) <= t.allowance; i++ {
		for _, key := range t.hostKeysOf(queue[i]) {
			if v := (visit{key, queue[i].kind}); !isVisited[v] {
				isVisited[v] = true
				t.visitLinked(key, v.kind, join)
			}
		}
	}

	// What has been replaced stays in memory, here and in the gateway's routes, until the next whole translation.
	t.allowance -= max(len(members), len(changes))
	return members, t.allowance >= 0
}

// countsUnread reports whether an object has an effect although nothing refers to it.
func countsUnread(o *object) bool {
	return o.err != nil || o.kind != kindSecret && o.kind != kindNamespace &&
		(o.kind != kindConfigMap || isNginxConfigMap(o))
}

// visitLinked visits the objects with the same host pattern, and the routes of the other kind whose patterns overlap
// it.
func (t *translator) visitLinked(key hostKey, kind string, visit func(objectID)) {
	for _, o := range t.byHost[key] {
		visit(o.objectID)
	}

	other := map[string]string{kindHTTPRoute: kindGRPCRoute, kindGRPCRoute: kindHTTPRoute}[kind]
	if t.countByKind[other] == 0 {
		return
	}

	patterns := slices.Collect(widerPatterns(key.host))
	if key.host == "" || isWildcard(string(key.host)) {
		for narrower := range t.byHost {
			if !narrower.isIngress && coversHost(key.host, narrower.host) {
				patterns = append(patterns, narrower.host)
			}
		}
	}

	for _, pattern := range patterns {
		for _, o := range t.byHost[hostKey{host: pattern}] {
			if o.kind == other {
				visit(o.objectID)
			}
		}
	}
}

// certificateUse is all of an Ingress that the certificates of the listeners depend on.
type certificateUse struct {
	id      objectID
	created time.Time
	tls     any
	hosts   []string
}

// farEffects is all of some objects that the translation of the others depends on.
type farEffects struct {
	certificates []certificateUse
	wideRoutes   routesByHost // within a Boundary
}

// selectMembers begins a translation of some objects, and returns the Ingresses among them. With sign -1 the
// translation takes the objects out of the counts instead of adding them.
func (t *translator) selectMembers(members map[objectID]bool, sign int) []*ingress {
	t.result = &Translation{Statuses: map[string]Status{}}
	t.warned = map[clusterparts.FieldError]bool{}
	t.winnersOfTies, t.attachedRoutes = nil, routesByHost{}

	t.sign = sign
	t.byKind = map[string][]*object{kindIngressClass: t.byKind[kindIngressClass]}
	for id := range members {
		if o := t.objects[id]; o != nil {
			t.byKind[id.kind] = append(t.byKind[id.kind], o)
		}
		if o := t.refused[id]; o != nil {
			t.result.Warnings = appendFieldErrors(t.result.Warnings, o.String(), o.err)
		}
	}

	slices.SortFunc(t.byKind[kindIngress], compareAge)
	return t.selectIngresses()
}

// translateMembers takes the steps of Translate for the objects of selectMembers.
func (t *translator) translateMembers(ingresses []*ingress) (_ *Translation, effects farEffects) {
	for _, in := range ingresses {
		if in.err == nil && len(in.spec.TLS) > 0 {
			effects.certificates = append(effects.certificates, certificateUse{
				in.objectID, in.created.UTC(), in.spec.TLS, in.spec.NamedHosts(),
			})
		}
		t.needsAll = t.needsAll || in.clients != nil || in.isPassthrough // its hosts may have listeners of their own
	}

	if t.needsAll {
		return t.result, effects
	}

	t.collectIngressCertificates(ingresses) // for its warnings
	t.serveIngresses(ingresses)
	for _, p := range t.parents {
		for _, l := range p.listeners {
			l.hostsByKind = nil
		}
	}

	t.translateRoutes()
	if t.hosts.isEnforced() {
		effects.wideRoutes = t.attachedRoutes.selectWide()
	}

	return t.result, effects
}

// compile returns the routes with the patch.
func (p *patch) compile(routes *gateway.Routes) (*gateway.Routes, error) {
	if len(p.removed)+len(p.Spec.Routes) == 0 {
		return routes, nil
	}
	return routes.Replace(p.removed, p.Spec.Routes)
}
