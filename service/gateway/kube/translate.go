package kube

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/routespec"
	"github.com/clusterparts/clusterparts/internal/validation"
	"github.com/clusterparts/clusterparts/service/gateway"
)

// Snapshot is all that is known at one moment. The order of its elements does not matter, except that of two valid
// objects with the same key the later object counts.
type Snapshot struct {
	// Objects may include invalid objects. A valid object with the same key is then taken as the last good value, and
	// served.
	Objects []Object

	// Services are the backends. Only their ports, types and annotations are read.
	Services []clusterparts.Service

	// ListenErrors holds, by name, the listeners of an earlier translation whose addresses could not be bound. Those
	// listeners are left out.
	ListenErrors map[string]error

	// Time is the LastTransitionTime of all conditions.
	Time time.Time
}

// Translation is the result of [Translate].
type Translation struct {
	// Spec has a listener "Gateway/namespace/name/listener", or "ListenerSet/...", for each listener that can be
	// served. If a listener has several addresses, the names end in "@address". It has a route
	// "Kind/namespace/name/rule" for each rule, where rule is the name or else "[index]", and
	// "Ingress/namespace/name/[rule][path]" for each path. A rule has further routes, whose names end in "@listener",
	// only if its listeners must connect to a backend with different TLS settings. A path has further routes for a
	// canary's header and cookie, whose names begin with the name of the path's route. So does the name of a route that
	// answers 500 for a guarded rule that is not served. A route whose name begins with "Boundary/" answers 404, and
	// keeps requests for a host from the namespaces that do not own the host.
	Spec gateway.Spec

	// Statuses holds, by key, the status of each route and BackendTLSPolicy, and of the GatewayClasses, Gateways,
	// ListenerSets and Ingresses of this controller.
	Statuses map[string]Status

	// Warnings name the errors of invalid objects, the fields that are not honoured, and problems for which no status
	// has room.
	Warnings []clusterparts.FieldError

	// Notes say where an Ingress that is served as written still behaves differently than with ingress-nginx.
	Notes []clusterparts.FieldError

	// Hosts says which namespaces own and use each host, by the same names as Boundary.Owners. Hosts is nil without
	// Options.Boundary.
	Hosts map[string]HostUse
}

// Translate turns a snapshot into the Spec that a gateway serves, and into the statuses that the objects have once the
// gateway does so. Translate depends only on its arguments, and takes time in proportion to their size. Translate fails
// only if the options are invalid or ExtendSpec fails. No object can make Translate fail, or gateway.NewRoutes
// afterwards.
func Translate(snapshot Snapshot, options Options) (*Translation, error) {
	t, err := translateAll(snapshot, options, false)
	if err != nil {
		return nil, err
	}
	return t.result, nil
}

func translateAll(snapshot Snapshot, options Options, notesReaders bool) (*translator, error) {
	options, err := checkOptions(options)
	if err != nil {
		return nil, err
	}

	t := &translator{
		options:      options,
		now:          snapshot.Time.UTC().Truncate(time.Second),
		listenErrors: snapshot.ListenErrors,
		result:       &Translation{Statuses: make(map[string]Status, len(snapshot.Objects))},
		parents:      map[objectID]*parent{},
		ports:        map[portKey]*sharedPort{},
		warned:       map[clusterparts.FieldError]bool{},
		sign:         +1,
	}
	if notesReaders {
		t.readers = make(map[objectID][]objectID, len(snapshot.Services))
	}

	t.indexSnapshot(snapshot)
	t.indexGrants()
	t.indexPolicies()
	t.indexForeignPolicies()

	ingresses := t.selectIngresses()
	t.settleHosts(ingresses)
	t.translateIngresses(ingresses)
	t.translateGateways()
	t.translateRoutes()
	t.closeAllHosts()
	t.reportGateways()
	t.reportPolicies()
	t.result.Hosts = t.hosts.reportUses()

	if options.ExtendSpec != nil {
		if err := options.ExtendSpec(&t.result.Spec); err != nil {
			return nil, fmt.Errorf("kube: extending the spec: %w", err)
		}
	}

	t.reportHiddenGuards()
	return t, nil
}

// translator is the state of one Translate. A Controller keeps it for the changes that follow.
type translator struct {
	options      Options
	now          time.Time
	listenErrors map[string]error
	result       *Translation

	objects  map[objectID]*object // invalid ones only where there is no valid one
	refused  map[objectID]*object // all invalid ones
	byKind   map[string][]*object // objects, from the oldest
	services map[objectID]*clusterparts.Service
	grants   map[grant]bool

	policies         []*tlsPolicy
	policyByTarget   map[policyKey]*tlsPolicy      // the winners
	servicePolicies  map[objectID][]*tlsPolicy     // also the losers
	attachedPolicies map[objectID][]attachedPolicy // of foreign kinds, by target; selectors are under the empty name

	gateways         []*gatewayState
	parents          map[objectID]*parent
	ports            map[portKey]*sharedPort
	ingressListeners map[string]bool    // by name
	httpsListeners   []gateway.Listener // for Ingresses, with their certificates; also those that are not served
	winnersOfTies    []gateway.Route    // they go before all routes of the Gateway API
	warned           map[clusterparts.FieldError]bool

	servedListeners      []gateway.Listener // of Options.IngressListeners
	ingressStatus        *LoadBalancer
	wildcardsWithClients []*virtualHost

	// For Options.Boundary.
	hosts           *hostOwners
	listenersOf     map[objectID][]routespec.Listener // by Gateway or ListenerSet
	defaultGateways []*gatewayState                   // with only their objects
	routedPaths     map[listenerHost][]routedPath
	attachedRoutes  routesByHost        // of the objects that were translated last
	wideRoutes      routesByHost        // of all objects, for wildcards and for any host
	closingRoutes   map[string][]string // by host, the names of the routes from closeHost

	// For retranslate.
	sign        int                     // what a route adds to the counts of listeners and policies
	readers     map[objectID][]objectID // of each object or service, and possibly more; nil: they are not noted
	byHost      map[hostKey][]*object   // with invalid values
	countByKind map[string]int          // of those in byHost
	allowance   int                     // how many objects may still be translated again
	needsAll    bool                    // the objects that were translated last have an effect beyond their hosts
}

func (t *translator) indexSnapshot(snapshot Snapshot) {
	t.objects, t.refused = make(map[objectID]*object, len(snapshot.Objects)), map[objectID]*object{}
	for _, o := range snapshot.Objects {
		if o := o.content(); o.err == nil {
			t.objects[o.objectID] = o
		} else {
			t.refused[o.objectID] = o
		}
	}

	for _, o := range slices.SortedFunc(maps.Values(t.refused), compareAge) {
		t.result.Warnings = appendFieldErrors(t.result.Warnings, o.String(), o.err)
		if t.objects[o.objectID] == nil {
			t.objects[o.objectID] = o
		}
	}

	t.byKind = map[string][]*object{}
	for _, o := range t.objects {
		t.byKind[o.kind] = append(t.byKind[o.kind], o)
	}

	for _, objects := range t.byKind {
		slices.SortFunc(objects, compareAge)
	}

	t.services = make(map[objectID]*clusterparts.Service, len(snapshot.Services))
	for i := range snapshot.Services {
		s := &snapshot.Services[i]
		t.services[objectID{kindService, s.Namespace, s.Name}] = s
	}
}

// validBody returns the body of an object, or nil if the object is missing or invalid.
func (t *translator) validBody(id objectID) any {
	t.noteRead(nil, id)
	if o := t.objects[id]; o != nil && o.err == nil {
		return o.body
	}
	return nil
}

// problemIfInvalid is nil for a valid object.
func problemIfInvalid(o *object, reason string) *problem {
	if o.err == nil {
		return nil
	}
	return problemf(reason, "%v", o.err)
}

func (t *translator) warn(o *object, path, format string, args ...any) {
	warning := clusterparts.FieldError{Object: o.String(), Path: path, Reason: fmt.Sprintf(format, args...)}
	if !t.warned[warning] { // one field may lead to several routes
		t.warned[warning], t.result.Warnings = true, append(t.result.Warnings, warning)
	}
}

func (t *translator) note(o *object, path, text string) {
	t.result.Notes = append(t.result.Notes, clusterparts.FieldError{Object: o.String(), Path: path, Reason: text})
}

// warnOfKeys names each key of a map of options.
func (t *translator) warnOfKeys(o *object, path string, options map[string]string) {
	for _, key := range slices.Sorted(maps.Keys(options)) {
		t.warn(o, path+"."+key, "is not honoured")
	}
}

func appendFieldErrors(list []clusterparts.FieldError, object string, err error) []clusterparts.FieldError {
	var errs validation.FieldErrors
	errs.AddErrors("", err)
	for _, fault := range errs.Faults {
		list = append(list, clusterparts.FieldError{Object: object, Path: fault.Path, Reason: fault.Reason})
	}
	return list
}

// addRoute passes a route through the application's hook into the Spec. It returns the refusal that makes it answer
// 500, or nil.
func (t *translator) addRoute(source *object, rule string, route gateway.Route, refusals []*refusal) *refusal {
	routes := &t.result.Spec.Routes
	*routes = append(*routes, route)

	added := &(*routes)[len(*routes)-1]
	if source.err != nil {
		*added = failingRoute(route, source.String()+" is invalid")
		return nil
	}

	var handled Handled
	if t.options.ExtendRoute != nil {
		err := t.options.ExtendRoute(Object{source}, rule, added)
		var isHandled bool
		handled, isHandled = err.(Handled) //nolint:errorlint // joined with a failure, it is a failure
		if err != nil && !isHandled {
			t.warn(source, "", "route %s answers 500: %v", route.Name, err)
			*added = failingRoute(route, err.Error())
		}
	}

	r := t.firstStanding(refusals, source, handled, added)
	if r != nil {
		*added = failingRoute(route, r.String())
	}

	return r
}

const failingClosed = "failing closed: "

// failingRoute takes the same requests as route, and answers 500. Leaving the route out would hand them to a less
// specific one, which may lead to the same backend without the checks. Its Access admits every request, and
// makes it a guard that the gateway lets none avoid by case, a final slash or HEAD.
func failingRoute(route gateway.Route, reason string) gateway.Route {
	return gateway.Route{
		Name: route.Name, Listeners: route.Listeners, Hosts: route.Hosts, OneLabelWildcards: route.OneLabelWildcards,
		Matches: route.Matches, Backends: []gateway.Backend{{Invalid: failingClosed + reason}},
		Access:      &gateway.Access{Certificate: &gateway.CertificateCheck{Optional: true, Unverified: true}},
		MayBeHidden: true,
	}
}
