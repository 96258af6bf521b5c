package ingress

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/cause"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/service/gateway"
	"github.com/clusterparts/clusterparts/service/gateway/kube"
)

// report is the status that a source is to have.
type report struct {
	source *source
	status workload.RouteStatus
}

// findings are what the gateway makes of all sources.
type findings struct {
	warnings  map[string][]clusterparts.FieldError // by nameInMessages
	routes    map[string]int                       // how many each object has, by its key
	failures  map[string][]string                  // why those of them fail that do
	hosts     map[string]kube.HostUse
	addresses []string // that anyGateway stands for
}

// report returns the statuses and the records of hosts, and tells the issuer what is wanted. It returns none while the
// gateway is about to change.
func (l *leader) report() (reports []report, hosts hostPlan, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()

	if l.isDirty {
		return nil, hostPlan{}, nil
	}

	found, err := l.examineRoutes()
	if err != nil {
		return nil, hostPlan{}, err
	}

	found.addresses = l.Options.Advertise
	if len(found.addresses) == 0 {
		found.addresses = listAddresses(l.services[l.Service], l.gateways.All())
	}

	wanted := map[string][]string{}
	locked := l.explainLockedSecrets()
	for key, s := range l.sources {
		theirs, isOurs := l.controller.Status(key)
		status := found.describe(key, s, theirs, isOurs)
		if isOurs && s.isServed() {
			for _, problem := range l.issuer.collectRequests(s.lastValid, found.hosts, wanted) {
				addProblem(&status, cause.NoCertificate, problem)
			}
		}
		if s.object.Kind() == "IngressClass" && status.Serving && controllerOf(s.manifest) != l.options.ControllerName {
			status.Serving, status.Problems = false, nil
			addProblem(&status, cause.OtherController, schema.OtherControllersClass)
		}

		for i, problem := range status.Problems {
			status.Problems[i] = locked.Replace(problem)
		}

		if status.Kubernetes != nil {
			status.Kubernetes = []byte(locked.Replace(string(status.Kubernetes)))
		}

		status.Problems = tidyProblems(status.Problems)
		reports = append(reports, report{s, status})
	}

	l.issuer.setWanted(wanted)
	return reports, l.hosts.planRecords(found.hosts, time.Now()), nil
}

// explainLockedSecrets corrects the messages of the controller, which is not given these Secrets and so takes them for
// missing. The new words need no escaping in JSON. It needs mu.
func (f *feeder) explainLockedSecrets() *strings.Replacer {
	var pairs []string
	for key, err := range f.lockedSecrets {
		why := " cannot be read"
		if errors.Is(err, state.ErrSecretLocked) {
			why = " is locked: the node lacks the key that it is encrypted with; after a restore, a node needs its secrets.key"
		}
		pairs = append(pairs, "Secret "+key+" does not exist", "Secret "+key+why)
	}
	return strings.NewReplacer(pairs...)
}

func controllerOf(ingressClass []byte) string {
	var class struct{ Spec struct{ Controller string } }
	_ = json.Unmarshal(ingressClass, &class) // it is valid
	return class.Spec.Controller
}

// listObjects returns what the controller has been given. It needs mu.
func (f *feeder) listObjects() kube.Snapshot {
	snapshot := kube.Snapshot{Services: slices.Collect(maps.Values(f.services))}
	for key, o := range f.materials {
		if f.sources[key] == nil {
			snapshot.Objects = append(snapshot.Objects, o)
		}
	}

	for _, s := range f.sources {
		snapshot.Objects = append(snapshot.Objects, s.object)
		if s.isServed() && s.object.Err() != nil {
			snapshot.Objects = append(snapshot.Objects, s.lastValid)
		}
	}

	return snapshot
}

// examineRoutes translates all objects once more, since a controller does not show which of its routes fail. It needs
// mu.
func (f *feeder) examineRoutes() (findings, error) {
	options := f.options
	options.ExtendSpec = nil

	translation, err := kube.Translate(f.listObjects(), options)
	if err != nil {
		return findings{}, err
	}

	found := findings{
		warnings: map[string][]clusterparts.FieldError{},
		routes:   map[string]int{},
		failures: map[string][]string{},
		hosts:    translation.Hosts,
	}
	for _, w := range f.controller.Warnings() {
		found.warnings[w.Object] = append(found.warnings[w.Object], w)
	}

	count := func(name string, backends []gateway.Backend, answersItself bool) {
		parts := strings.SplitN(name, "/", 4) // kind, namespace, name and rule
		key := strings.Join(parts[:min(len(parts), 3)], "/")
		found.routes[key]++
		if len(backends) == 0 && !answersItself {
			found.failures[key] = append(found.failures[key], "a rule has no backend")
		}

		for _, b := range backends {
			if b.Invalid != "" {
				found.failures[key] = append(found.failures[key], b.Invalid)
			}
			if foreign := f.suspects[b.Service].foreign; len(foreign) > 0 {
				object := nameInMessages(key)
				found.warnings[object] = append(found.warnings[object], clusterparts.FieldError{Reason: fmt.Sprintf(
					"the endpoint %v of Service %s gets no requests: it is no pod or service of that namespace",
					foreign[0], b.Service)})
			}
		}
	}

	for _, r := range translation.Spec.Routes {
		count(r.Name, r.Backends, r.Redirect != nil || r.Handler != nil || r.Aggregate != nil)
	}

	for _, r := range translation.Spec.Streams {
		count(r.Name, r.Backends, false)
	}

	return found, nil
}

// describe needs the status that the controller has for the source, if it has one.
func (f findings) describe(key string, s *source, theirs kube.Status, hasStatus bool) workload.RouteStatus {
	status := workload.RouteStatus{
		Generation: s.Generation,
		Serving:    s.object.Err() == nil && len(f.failures[key]) == 0,
	}
	refuse := func(code, why string) {
		status.Serving = false
		if len(status.Problems) == 0 {
			addProblem(&status, code, why)
		}
	}

	for _, w := range f.warnings[nameInMessages(key)] {
		if s.route != nil { // its author has written no Ingress
			w.Path = routeField(w.Path)
		}
		status.Problems = append(status.Problems, strings.TrimPrefix(w.Path+": "+w.Reason, ": "))
	}

	if s.object.Err() != nil && s.isServed() {
		status.LastValid, _ = s.lastValid.MarshalJSON()
		status.Problems = append(status.Problems, "its last valid version stays")
	}

	for _, c := range conditionsOf(theirs) {
		isFault := c.Type == "Conflicted" || c.Type == "PartiallyInvalid"
		isNeeded := c.Type == "Accepted" || c.Type == "Programmed" || c.Type == "ResolvedRefs"
		if isFault && c.Status == "True" || isNeeded && c.Status != "True" {
			status.Serving = false
			status.Problems = append(status.Problems, c.Reason+": "+c.Message)
		}
	}

	for _, why := range f.failures[key] {
		refuse("", "answers 500: "+why)
	}

	switch kind := s.object.Kind(); {
	case kind == "IngressClass" || kind == "ReferenceGrant":
	case !hasStatus:
		refuse(cause.OtherController, schema.OtherControllersObject)
	case kind == "Ingress":
		for _, w := range f.warnings["kube.Options"] { // a port that cannot be bound
			status.Serving = false
			status.Problems = append(status.Problems, w.Reason)
		}
		// Its routes are another's.
		isCanary := s.object.Annotation("nginx.ingress.kubernetes.io/canary") == "true" && len(status.Problems) == 0
		if f.routes[key] == 0 && !isCanary {
			refuse("", "it gets no requests")
		}
	case len(conditionsOf(theirs)) == 0:
		refuse(cause.OtherController, schema.OtherControllersRoute)
	}

	if hasStatus {
		status.Addresses = f.fillInAddresses(&theirs)
		if s.route == nil {
			status.Kubernetes, _ = json.Marshal(theirs) // plain fields
		}
	}

	return status
}

// routeField returns the field of a Route that a field of its Ingress comes from.
func routeField(path string) string {
	switch {
	case strings.HasPrefix(path, "spec.tls"):
		return "secret"
	case strings.HasPrefix(path, "spec."):
		return ""
	}
	return strings.TrimPrefix(path, "metadata.")
}

func conditionsOf(s kube.Status) []kube.Condition {
	all := slices.Clone(s.Conditions)
	for _, l := range s.Listeners {
		for _, c := range l.Conditions {
			c.Message = "listener " + l.Name + ": " + c.Message
			all = append(all, c)
		}
	}

	for _, p := range s.Parents {
		all = append(all, p.Conditions...)
	}

	for _, a := range s.Ancestors {
		all = append(all, a.Conditions...)
	}

	return all
}

// fillInAddresses replaces anyGateway in a copy of a status, and returns its addresses. Ingresses are served by all
// gateways, also where each listens on an address of its own.
func (f findings) fillInAddresses(s *kube.Status) (all []string) {
	if s.LoadBalancer != nil {
		all = f.addresses
		s.LoadBalancer = &kube.LoadBalancer{}
		for _, a := range all {
			if isIP(a) {
				s.LoadBalancer.Ingress = append(s.LoadBalancer.Ingress, kube.LoadBalancerIngress{IP: a})
			} else {
				s.LoadBalancer.Ingress = append(s.LoadBalancer.Ingress, kube.LoadBalancerIngress{Hostname: a})
			}
		}

		return all
	}

	for _, a := range s.Addresses {
		if a.Value == anyGateway {
			all = append(all, f.addresses...)
		} else {
			all = append(all, a.Value)
		}
	}

	s.Addresses = nil
	for _, a := range all {
		if isIP(a) {
			s.Addresses = append(s.Addresses, kube.Address{Type: "IPAddress", Value: a})
		} else {
			s.Addresses = append(s.Addresses, kube.Address{Type: "Hostname", Value: a})
		}
	}

	return all
}

func isIP(address string) bool {
	_, err := netip.ParseAddr(address)
	return err == nil
}

func tidyProblems(problems []string) (tidy []string) {
	for _, p := range problems {
		p = tidyProblem(p)
		if len(tidy) < maxProblems && !slices.Contains(tidy, p) {
			tidy = append(tidy, p)
		}
	}
	return tidy
}

const maxProblems = 20

func tidyProblem(text string) string {
	return fmt.Sprintf("%.1000s", strings.ReplaceAll(text, schema.RouteIngressSuffix, " (a Route)"))
}

// addProblem takes "" for a problem without a code.
func addProblem(status *workload.RouteStatus, code, problem string) {
	status.Problems = append(status.Problems, problem)
	if code == "" || len(status.Causes) >= maxProblems {
		return
	}

	if status.Causes == nil {
		status.Causes = map[string]string{}
	}
	status.Causes[tidyProblem(problem)] = code
}
