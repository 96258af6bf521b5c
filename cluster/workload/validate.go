package workload

import (
	"encoding/json"
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/manifest"
	"github.com/clusterparts/clusterparts/internal/validation"
	"github.com/clusterparts/clusterparts/scheduler"
)

// A plan's transaction must hold a revision, which has the row and its Set, and at least one pod or a CronJob's job.
// That is at most three times maxRowBytes, which leaves room for the status.
const (
	maxPodBytes         = 512 << 10
	maxRowBytes         = 960 << 10
	maxTransactionBytes = 3 << 20 // nodes of all releases replicate that much
)

// validator collects the faults of one object.
type validator struct{ validation.FieldErrors }

func newValidator(kind, key string) *validator {
	return &validator{validation.FieldErrors{Object: strings.TrimSpace(kind + " " + key)}}
}

func checkRange[N int | time.Duration | float64](v *validator, path string, n, low, high N) {
	if !(low <= n && n <= high) {
		v.Addf(path, "is %v; must be %v to %v", n, low, high)
	}
}

const maxDuration = 100 * 365 * 24 * time.Hour

func (v *validator) checkDuration(path string, d time.Duration) {
	if d < 0 || d > maxDuration {
		v.Addf(path, "is %v; must be 0 to 100 years", d)
	}
}

func checkOneOf[S ~string](v *validator, path string, s S, allowed ...S) {
	if s != "" && !slices.Contains(allowed, s) {
		v.AddAs(manifest.Unsupported, path, "is %q; must be one of %q", s, allowed)
	}
}

func (v *validator) checkAmount(path string, a Amount, maxPercent int) {
	if percent, ok := a.asPercent(); ok && (percent < 0 || percent > maxPercent) || !ok && (a < 0 || a > maxPods) {
		v.Addf(path, "is %v; must be 0 to %d pods, or 0 to %d %%", a, maxPods, maxPercent)
	}
}

func (v *validator) checkSize(path string, value any, limit int) {
	if data, err := json.Marshal(value); err != nil {
		v.Add(path, "cannot be encoded: "+err.Error())
	} else if len(data) > limit {
		v.Addf(path, "has %d bytes as JSON; must have at most %d", len(data), limit)
	}
}

func (v *validator) checkOwner(path, owner string) {
	if len(owner) > 1024 {
		v.Addf(path, "has %d bytes; must have at most 1024", len(owner))
	}
}

// Validate returns nil, or an error that joins a *clusterparts.FieldError for each invalid field. The errors for the
// fields of placement have Kubernetes' paths.
func (p Pod) Validate() error {
	v := newValidator("Pod", p.Key())
	v.Check("namespace", manifest.DNSLabel(p.Namespace))
	v.Check("name", manifest.DNSSubdomain(p.Name))
	if len(p.Namespace)+len(p.Name) > 250 { // they name a directory
		v.Add("name", "must have at most 250 characters together with the namespace")
	}
	if p.Service != "" {
		v.Check("name", manifest.DNSLabel(p.Name))
	}

	v.checkOwner("owner", p.Owner)
	v.checkPodSpec("", p)
	v.checkLifetime("", &p, p.Origin.Kind != "")
	v.checkSecurity("security.", p.Security, p.claimNames())
	v.checkContainers("", &p, p.claimNames())
	return v.Err()
}

// checkPodSpec checks what pods and templates have in common.
func (v *validator) checkPodSpec(prefix string, p Pod) {
	p.Status.HostAddrs = nil // they belong to the host ports with which the pod was placed
	placed := p.ForScheduler()
	placed.Namespace = "default"
	placed.Name = "pod"
	placed.Node = ""
	placed.Share.Device = 0
	v.AddErrors(prefix, placed.Validate())
	checkOneOf(v, prefix+"restart", p.Restart, Always, OnFailure, Never)
	v.checkDuration(prefix+"backoff", p.Backoff)
	v.checkDuration(prefix+"grace", p.Grace)
	v.checkDuration(prefix+"deadline", p.Deadline)
	v.checkDuration(prefix+"stopDelay", p.StopDelay)
	if p.Service != "" {
		v.Check(prefix+"service", manifest.DNSLabel(p.Service))
	}

	if p.Hostname != "" {
		v.Check(prefix+"hostname", manifest.DNSLabel(p.Hostname))
	}

	if p.Idle && (p.SharePID || p.HostPID) { // only the first process of a namespace is safe from signals
		v.Add(prefix+"idle", "excludes sharePID and hostPID")
	}

	v.checkEnv(prefix, p.Env)
	for _, name := range slices.Sorted(maps.Keys(p.Limits)) {
		if limit := p.Limits[name]; limit < 0 || limit < p.Requests[name] && len(p.Init)+len(p.Containers) == 0 {
			// Requests are those of all.
			v.Addf(prefix+"limits["+name+"]", "is %d; must be at least the request, %d", limit, p.Requests[name])
		}
	}

	for _, name := range slices.Sorted(maps.Keys(p.SharedLimits)) {
		if limit := p.SharedLimits[name]; limit < 0 || limit < p.Requests[name] {
			v.Addf(prefix+"sharedLimits["+name+"]", "is %d; must be at least the request, %d", limit, p.Requests[name])
		}
	}

	for i, name := range p.Claims {
		v.Check(fmt.Sprintf("%sclaims[%d]", prefix, i), checkClaimName(name))
	}

	v.checkPorts(prefix, p.Ports)
	v.checkChosenHostPorts(prefix, &p)
	v.checkReadinessGates(prefix+"readinessGates", p.ReadinessGates)
	v.checkProbes(prefix, p.mainContainer(), p.Ports)
	v.checkSize(strings.TrimSuffix(prefix, "."), &p, maxPodBytes)
}

func (v *validator) checkPorts(prefix string, ports []clusterparts.PodPort) {
	for i, port := range ports {
		path := fmt.Sprintf("%sports[%d].", prefix, i)
		checkRange(v, path+"port", int(port.Port), 1, 65535)
		checkOneOf(v, path+"protocol", port.Protocol, clusterparts.TCP, clusterparts.UDP, clusterparts.SCTP)
		if port.Name == "" {
			continue
		}

		v.Check(path+"name", manifest.PortName(port.Name))
		if slices.ContainsFunc(ports[:i], func(q clusterparts.PodPort) bool { return q.Name == port.Name }) {
			v.Addf(path+"name", "is %q again; must be unique", port.Name)
		}
	}
}

func (v *validator) checkProbe(path string, p *Probe, ports []clusterparts.PodPort, maxSuccesses int) {
	if p == nil {
		return
	}

	network := p.TCP || p.HTTP != ""
	if p.TCP && p.HTTP != "" || network && len(p.Command) > 0 {
		v.Add(path, "must have only one of tcp, http and command")
	}
	if p.HTTP != "" && !strings.HasPrefix(p.HTTP, "/") {
		v.Addf(path+".http", "is %q; must begin with /", p.HTTP)
	}
	if p.HTTP == "" && (p.HTTPS || len(p.Headers) > 0) {
		v.AddAs(manifest.Required, path+".http", "is required with https and headers")
	}

	checkOneOf(v, path+".host", p.Host, "127.0.0.1", "::1")
	if !network && p.Host != "" {
		v.Add(path+".host", "needs tcp or http")
	}

	number, err := strconv.ParseUint(p.Port, 10, 16)
	switch {
	case !network && p.Port != "":
		v.Add(path+".port", "needs tcp or http")
	case p.MissingPort:
		v.Check(path+".port", manifest.PortName(p.Port))
	case network && (err != nil || number == 0) && FindPort(ports, p.Port) < 0:
		v.Addf(path+".port", "is %q; must be a number or name one of the pod's ports", p.Port)
	}

	v.checkDuration(path+".delay", p.Delay)
	v.checkDuration(path+".period", p.Period)
	v.checkDuration(path+".timeout", p.Timeout)
	v.checkDuration(path+".grace", p.Grace)
	checkRange(v, path+".failures", p.Failures, 0, math.MaxInt32)
	checkRange(v, path+".successes", p.Successes, 0, maxSuccesses)
}

// FindPort returns the index of the port that has the given name or number, or -1. The empty string finds the first TCP
// port.
func FindPort(ports []clusterparts.PodPort, nameOrNumber string) int {
	return slices.IndexFunc(ports, func(p clusterparts.PodPort) bool {
		if nameOrNumber == "" {
			return p.Protocol == "" || p.Protocol == clusterparts.TCP
		}
		return p.Name == nameOrNumber || strconv.Itoa(int(p.Port)) == nameOrNumber
	})
}

// Validate returns nil, or an error that joins a *clusterparts.FieldError for each invalid field.
func (s Set) Validate() error {
	v := newValidator(string(s.effectiveKind()), "")
	v.checkSet(&s)
	return v.Err()
}

// validateSet also checks the set's namespace/name, which its pods' names are made of.
func validateSet(key string, s *Set) error {
	if s.validAs != "" && s.validAs == key {
		return nil
	}

	v := newValidator(string(s.effectiveKind()), key)
	ref := scheduler.ParseRef(key)
	v.Check("namespace", manifest.DNSLabel(ref.Namespace))
	v.Check("name", manifest.DNSSubdomain(ref.Name))

	limit := 63 // of a label's value
	switch s.Kind {
	case Deployment, DaemonSet:
		if s.Manifest != nil { // as in Kubernetes; see shortenSetName
			limit = 253
		}
	case StatefulSet:
		limit -= len("-1999999")
		v.Check("name", manifest.DNSLabel(ref.Name))
	case CronJob:
		limit -= len("-1234567890")
	}

	if len(ref.Name) > limit {
		v.Addf("name", "has %d characters; must have at most %d", len(ref.Name), limit)
	}
	podNamesAreLabels := len(ref.Name) <= 48 && s.Kind != CronJob && !strings.Contains(ref.Name, ".")
	if s.Pod.Service != "" && s.Kind != StatefulSet && !podNamesAreLabels {
		v.Add("pod.service",
			"needs pod names that are DNS labels: a set's name of at most 48 characters without a dot, and no CronJob")
	}

	v.checkSet(s)
	return v.Err()
}

func (v *validator) checkSet(s *Set) {
	checkOneOf(v, "kind", s.Kind, Deployment, StatefulSet, DaemonSet, Job, CronJob)
	p := s.Pod
	hasStatus := !p.Status.Created.IsZero() || p.Status.Node != ""
	if p.Namespace != "" || p.Name != "" || p.Owner != "" || p.Origin != (Origin{}) || hasStatus {
		v.Add("pod", "is a template; must have no namespace, name, owner, origin or status")
	}

	if _, has := s.Pod.Labels[LabelPod]; has {
		v.Add("pod.labels", "must not have "+LabelPod+", which selects a single pod")
	}

	v.checkPodSpec("pod.", s.Pod)
	v.checkLifetime("pod.", &s.Pod, true)
	v.checkSecurity("pod.security.", s.Pod.Security, s.claimNames())
	v.checkContainers("pod.", &s.Pod, s.claimNames())
	v.checkOwner("owner", s.Owner)
	if err := s.Labels.Validate(); err != nil {
		v.Add("labels", err.Error())
	}

	v.checkFieldsFitKind(s)
	v.checkRollOn(s.RollOn)
	for path, n := range map[string]int{
		"replicas": s.Replicas, "partition": s.Partition, "firstOrdinal": s.FirstOrdinal,
		"completions": max(s.Completions, 0), "parallelism": max(s.Parallelism, 0),
	} {
		checkRange(v, path, n, 0, maxPods)
	}

	for path, d := range map[string]time.Duration{
		"minReady":         s.MinReady,
		"backoff":          s.Backoff,
		"deadline":         s.Deadline,
		"ttl":              s.TTL,
		"startingDeadline": s.StartingDeadline,
		"progressDeadline": max(s.ProgressDeadline, 0),
	} {
		v.checkDuration(path, d)
	}

	checkRange(v, "history", max(s.History, 0), 0, 1000)
	switch s.effectiveKind() {
	case Job, CronJob:
		v.checkJob(s)
	default:
		v.checkUpdate(s)
	}

	for i, c := range s.Claims {
		v.checkClaimTemplate(fmt.Sprintf("claims[%d].", i), c, s.Claims[:i])
	}

	if s.Pool != nil {
		v.checkPool(s)
	} else if s.Pod.KeepFiles {
		v.Add("pod.keepFiles", "needs a pool, or a pod without a set")
	}
	if s.Autoscale != nil {
		v.checkAutoscale(s.Autoscale)
		v.checkRequestsForTargets(s)
	}

	if len(v.Faults) == 0 {
		v.checkSize("", s, maxRowBytes)
	}

	slices.SortStableFunc(v.Faults, func(a, b manifest.Fault) int { return strings.Compare(a.Path, b.Path) })
}

// checkFieldsFitKind refuses the fields that the set's kind would ignore.
func (v *validator) checkFieldsFitKind(s *Set) {
	onlyFor := func(kinds []Kind, given map[string]bool) {
		for path, set := range given {
			if set && !slices.Contains(kinds, s.effectiveKind()) {
				v.Addf(path, "applies only to %v", kinds)
			}
		}
	}

	onlyFor([]Kind{Deployment, Job, CronJob}, map[string]bool{"paused": s.Paused})
	onlyFor([]Kind{Deployment, StatefulSet}, map[string]bool{
		"replicas":  s.Replicas != 0,
		"autoscale": s.Autoscale != nil,
		"rebalance": s.Rebalance,
	})
	onlyFor([]Kind{Deployment, DaemonSet}, map[string]bool{"maxSurge": s.MaxSurge != 0})
	onlyFor([]Kind{Deployment, StatefulSet, DaemonSet}, map[string]bool{
		"strategy":         s.Strategy != "",
		"maxUnavailable":   s.MaxUnavailable != 0,
		"minReady":         s.MinReady != 0,
		"history":          s.History != 0,
		"progressDeadline": s.ProgressDeadline != 0,
		"rollOn":           len(s.RollOn) > 0,
	})

	onlyFor([]Kind{StatefulSet}, map[string]bool{
		"unordered":               s.Unordered,
		"partition":               s.Partition != 0,
		"firstOrdinal":            s.FirstOrdinal != 0,
		"claims":                  len(s.Claims) > 0,
		"deleteClaimsWithSet":     s.DeleteClaimsWithSet,
		"deleteClaimsOnScaleDown": s.DeleteClaimsOnScaleDown,
	})

	onlyFor([]Kind{Job, CronJob}, map[string]bool{
		"completions": s.Completions != 0,
		"parallelism": s.Parallelism != 0,
		"indexed":     s.Indexed,
		"retries":     s.Retries != 0,
		"backoff":     s.Backoff != 0,
		"deadline":    s.Deadline != 0,
		"ttl":         s.TTL != 0,
		"policy":      s.Policy != nil,
	})

	onlyFor([]Kind{CronJob}, map[string]bool{
		"schedule":         s.Schedule != "",
		"timeZone":         s.TimeZone != "",
		"concurrency":      s.Concurrency != "",
		"startingDeadline": s.StartingDeadline != 0,
		"keepSucceeded":    s.KeepSucceeded != 0,
		"keepFailed":       s.KeepFailed != 0,
	})
}

func (v *validator) checkUpdate(s *Set) {
	if s.Pool == nil {
		checkOneOf(v, "pod.restart", s.Pod.Restart, Always)
	}

	if s.effectiveKind() == Deployment {
		checkOneOf(v, "strategy", s.Strategy, RollingUpdate, Recreate)
	} else {
		checkOneOf(v, "strategy", s.Strategy, RollingUpdate, OnDelete)
	}

	v.checkAmount("maxSurge", s.MaxSurge, 10_000)
	v.checkAmount("maxUnavailable", s.MaxUnavailable, 100)

	surges := s.MaxSurge.resolve(100, true) > 0
	lacks := s.MaxUnavailable.resolve(100, true) > 0
	switch {
	case s.Strategy != "" && s.Strategy != RollingUpdate && (surges || lacks || s.Partition != 0):
		v.Addf("strategy", "is %s; maxSurge, maxUnavailable and partition need RollingUpdate", s.Strategy)
	case surges && s.Pod.AtMostOne:
		v.Add("maxSurge", "must be 0 for pods with atMostOne")
	case surges && lacks && s.Kind == DaemonSet:
		v.Add("maxSurge", "must be 0 in a DaemonSet that has maxUnavailable")
	}
}

func (v *validator) checkJob(s *Set) {
	checkOneOf(v, "pod.restart", s.Pod.Restart, Never, OnFailure)
	checkRange(v, "retries", s.Retries, 0, math.MaxInt32)
	if s.Indexed && s.Completions == 0 {
		v.AddAs(manifest.Required, "completions", "is required with indexed")
	}
	if s.Policy != nil {
		v.checkJobPolicy(s)
	}

	if s.Kind != CronJob {
		return
	}

	checkOneOf(v, "concurrency", s.Concurrency, Allow, Forbid, Replace)
	if s.Concurrency == Replace && s.Pod.AtMostOne {
		v.Add("concurrency", "cannot be Replace for pods with atMostOne: the new job starts while the old one stops")
	}

	if _, err := time.LoadLocation(s.TimeZone); err != nil || strings.EqualFold(s.TimeZone, "Local") {
		v.Addf("timeZone", "is %q; must be a zone that this program knows, such as Europe/Berlin", s.TimeZone)
	}
	if _, err := parseSchedule(s.Schedule, time.UTC); err != nil {
		v.Addf("schedule", "is %q: %v", s.Schedule, err)
	}
}

func (v *validator) checkAutoscale(a *Autoscale) {
	checkRange(v, "autoscale.max", a.Max, 1, maxPods)
	checkRange(v, "autoscale.min", a.Min, 0, max(a.Max, 0))
	checkRange(v, "autoscale.period", a.effectivePeriod(), 100*time.Millisecond, 24*time.Hour)
	v.checkDuration("autoscale.maxAge", a.MaxAge)
	if len(a.Targets) == 0 {
		v.AddAs(manifest.Required, "autoscale.targets", "is required")
	}

	for i, t := range a.Targets {
		path := fmt.Sprintf("autoscale.targets[%d]", i)
		v.Check(path+".metric", manifest.LabelKey(t.Metric))
		v.checkTarget(path, t)
	}

	for path, rules := range map[string]ScalingRules{"autoscale.up.": a.Up, "autoscale.down.": a.Down} {
		checkRange(v, path+"window", max(rules.Window, 0), 0, time.Hour)
		checkRange(v, path+"tolerance", max(rules.Tolerance, 0), 0, 1000)
		for i, rate := range rules.Rates {
			path := fmt.Sprintf("%srates[%d].", path, i)
			v.checkAmount(path+"pods", rate.Pods, maxPods)
			if rate.Pods.resolve(100, true) == 0 {
				v.Add(path+"pods", "must be above 0")
			}
			checkRange(v, path+"per", rate.Per, time.Millisecond, maxRatePeriod)
		}
	}
}
