package workload

import (
	"cmp"
	"encoding/json"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/manifest"
)

var workloadVersions = map[string][]string{
	"Deployment": {"apps/v1"}, "ReplicaSet": {"apps/v1"}, "StatefulSet": {"apps/v1"}, "DaemonSet": {"apps/v1"},
	"Job": {"batch/v1"}, "CronJob": {"batch/v1"}, "ReplicationController": {"v1"},
}

// FromManifest converts the JSON manifest of a Deployment, ReplicaSet, ReplicationController, StatefulSet, DaemonSet,
// Job or CronJob, with the defaults of Kubernetes' API server. A ReplicaSet or ReplicationController becomes a
// Deployment, so a new template replaces its pods, unless the manifest has [AnnotationAdmitPods]. A manifest without
// replicas begins with one pod, and later keeps the number of pods that the set has.
//
// In Set.Pod, the first container is the main container, and Requests cover all containers. A container's Command is
// the manifest's command followed by its args. A variable from the field metadata.name, metadata.namespace,
// status.podIP or spec.nodeName becomes $(POD_NAME), $(POD_NAMESPACE), $(POD_IP) or $(NODE_NAME), which
// cluster.Processes expands. If the container has its own variable of that name, the form is $(=NODE_NAME) and so on.
//
// Set.Manifest is the whole template, with sorted keys and without default values. So any change of the template's
// meaning replaces the pods, and a change of its layout does not.
//
// A later version of this package that reads more fields of the template does not replace the pods either, provided
// that FromManifest is called by Owner.Set, as for Tables.Manifests, or that its result is given to [Plan]. The caller
// may change Set.Pod. A result that is put into Tables.Sets again keeps the template of its row, unless the manifest's
// template or the caller's changes differ. If the Set is stored as JSON elsewhere, any changed field replaces the pods.
//
// Set.Unread has the paths of the fields that are ignored, such as managedBy and any unknown field. Set.Unread also has
// the fields that are in Set.Pod but depend on the runner, such as further containers, volumes other than claims, and
// securityContext: see [Runtime]. The status, and the metadata that an API server writes, are not listed.
//
// The error joins a *clusterparts.FieldError, with Kubernetes' path, for each invalid field, and for each unknown field
// that is one letter away from a field that would take effect. FromManifest only lists such a typo in a selector or in
// placement, and any mistake in a field that depends on the runner. [Table]'s Put and Update refuse both.
func FromManifest(data json.RawMessage) (Set, error) {
	s, err := readSet(data, true)
	if err != nil {
		return fallBackToFirstSet(data, err)
	}
	return s, nil
}

// readSet makes the whole reading, or else the first: see manifest_first.go.
func readSet(data json.RawMessage, whole bool) (Set, error) {
	r, err := openManifest(data, workloadVersions)
	if err != nil {
		return Set{}, err
	}

	r.whole = whole
	s := Set{Kind: Kind(r.kind)}
	spec := r.root.takeObject("spec")
	omitsReplicas := !spec.hasField("replicas")

	switch r.kind {
	case "Deployment":
		r.readDeployment(spec, &s)
	case "ReplicaSet", "ReplicationController":
		s.Kind = Deployment
		s.Replicas = spec.takeInt("replicas", 1, 0, maxPods)
		s.ProgressDeadline = -1
		r.readSelectedTemplate(spec, &s)
	case "StatefulSet":
		r.readStatefulSet(spec, &s)
	case "DaemonSet":
		r.readDaemonSet(spec, &s)
	case "Job":
		r.readJob(spec, &s)
	case "CronJob":
		r.readCronJob(spec, &s)
	}

	r.readRollOn(&s)
	r.readPool(&s)
	r.readRebalance(&s)
	s.AdmitPods = r.annotations[AnnotationAdmitPods] == "true"
	if s.converted != nil {
		slices.SortFunc(r.nearMisses, func(a, b manifest.Fault) int { return strings.Compare(a.Path, b.Path) })
		s.converted.nearMisses, r.nearMisses = r.nearMisses, nil
		s.converted.isForeignJob = r.isForeignJob()
		s.converted.omitsReplicas = omitsReplicas
		s.converted.isReplicaSet = s.Kind == Deployment && r.kind != string(Deployment)
	}

	unread, err := r.finishReading(func() error { return validateSet(r.namespacedName(), &s) })
	if err != nil {
		return Set{}, err
	}

	s.converted.left = r.listLeftOut(unread)
	s.Unread = s.converted.left.underUnknownRunner()
	s.converted.unread = s.Unread

	s.converted.key = r.kind + "/" + r.namespacedName()
	s.converted.labels, s.converted.annotations = r.labels, r.annotations
	if whole && len(s.Unread) > 0 {
		s.converted.source = slices.Clone(data)
	}

	return s, nil
}

// readTemplate needs s.Claims.
func (r *manifestReader) readTemplate(spec jsonObject, s *Set) {
	spec.requireFields("template")
	if !spec.hasField("template") {
		return
	}

	template := spec.takeObject("template")
	canonicalizeTemplate(template.fields, "")
	s.Manifest = encodeTree(template.fields)
	meta := template.takeObject("metadata")
	meta.dropFields("name", "namespace", "generateName", "creationTimestamp") // Kubernetes ignores them too
	s.Pod.Labels = meta.takeLabels("labels")
	s.Pod.Annotations = meta.takeStringMap("annotations")
	podReader{r, &s.Pod, "pod."}.readPodSpec(template.path, template.takeObject("spec"), s.Claims)
	s.converted = &conversion{template: slices.Clone(s.Manifest), pod: encodeTree(s.Pod)}
}

// readSelectedTemplate reads what the kinds of apps/v1 have in common.
func (r *manifestReader) readSelectedTemplate(spec jsonObject, s *Set) {
	s.MinReady = spec.takeSeconds("minReadySeconds", 0)
	r.readTemplate(spec, s)
	if r.kind == "ReplicationController" && spec.isPresent() {
		labels := spec.takeLabels("selector")
		if len(labels) == 0 {
			labels = s.Pod.Labels
		}
		spec.fields["selector"] = map[string]any{"matchLabels": labels}
	}

	spec.requireFields("selector")
	selector := spec.takeSelector("selector")
	if selector != nil && len(selector.Requirements()) == 0 {
		r.Add(spec.pathOf("selector"), "must not be empty")
	}

	r.keepSelector(spec, selector, s)
}

func (r *manifestReader) keepSelector(spec jsonObject, selector *clusterparts.Selector, s *Set) {
	s.Selector = selector
	if selector != nil && s.Manifest != nil && !selector.Matches(s.Pod.Labels) {
		r.Addf(spec.pathOf("template.metadata.labels"), "must match the selector, %v", selector)
	}
}

func readHistoryLimit(spec jsonObject) int {
	limit := spec.takeCount("revisionHistoryLimit", 10, math.MaxInt32)
	if limit > 1000 {
		spec.markUnread("revisionHistoryLimit")
	}
	return min(limit, 1000)
}

// readStrategy returns the parameters of a rolling update, and whether there is one.
func readStrategy(strategy jsonObject, other Strategy, s *Set) (rolling jsonObject, ok bool) {
	s.Strategy = takeOneOf(strategy, "type", RollingUpdate, other)
	rolling = strategy.takeObject("rollingUpdate")
	if s.Strategy == other && rolling.isPresent() {
		if s.Kind == DaemonSet { // the API server allows it there, and leaves it behind when the type is changed
			clear(rolling.fields)
		} else {
			strategy.r.Addf(rolling.path, "must be absent with the type %s", other)
		}
	}

	return rolling, s.Strategy == RollingUpdate
}

func (a Amount) isNone() bool { return a == 0 || a == Percent(0) }

func (r *manifestReader) readDeployment(spec jsonObject, s *Set) {
	r.readSelectedTemplate(spec, s)
	s.Replicas = spec.takeInt("replicas", 1, 0, maxPods)
	s.Paused = spec.takeBool("paused")

	s.History = readHistoryLimit(spec)
	s.ProgressDeadline = spec.takeSeconds("progressDeadlineSeconds", 600)
	switch {
	case s.ProgressDeadline <= s.MinReady:
		r.Add(spec.pathOf("progressDeadlineSeconds"), "must be greater than minReadySeconds")
	case s.ProgressDeadline == math.MaxInt32*time.Second:
		s.ProgressDeadline = -1
	}

	if rolling, ok := readStrategy(spec.takeObject("strategy"), Recreate, s); ok {
		s.MaxSurge = rolling.takeAmount("maxSurge", Percent(25), 10_000)
		s.MaxUnavailable = rolling.takeAmount("maxUnavailable", Percent(25), 100)
		if s.MaxSurge.isNone() && s.MaxUnavailable.isNone() {
			r.Add(rolling.pathOf("maxUnavailable"), "must not be 0 when maxSurge is 0")
		}
	}
}

func (r *manifestReader) readStatefulSet(spec jsonObject, s *Set) {
	for _, template := range spec.takeObjects("volumeClaimTemplates") {
		s.Claims = append(s.Claims, r.readClaimTemplate(template, s.Claims))
	}

	r.readSelectedTemplate(spec, s)
	if s.Pod.Hostname != "" { // each pod has its own name
		spec.markUnread("template.spec.hostname")
	}

	spec.convertsTo("serviceName", "pod.service")
	s.Pod.Service = spec.takeString("serviceName")
	s.Replicas = spec.takeInt("replicas", 1, 0, maxPods)
	s.History = readHistoryLimit(spec)
	s.Unordered = takeOneOf(spec, "podManagementPolicy", "OrderedReady", "Parallel") == "Parallel"
	s.FirstOrdinal = spec.takeObject("ordinals").takeInt("start", 0, 0, maxPods)
	retention := spec.takeObject("persistentVolumeClaimRetentionPolicy")

	s.DeleteClaimsWithSet = takeOneOf(retention, "whenDeleted", "Retain", "Delete") == "Delete"
	s.DeleteClaimsOnScaleDown = takeOneOf(retention, "whenScaled", "Retain", "Delete") == "Delete"
	if rolling, ok := readStrategy(spec.takeObject("updateStrategy"), OnDelete, s); ok {
		s.Partition = min(rolling.takeInt("partition", 0, 0, math.MaxInt32), maxPods)
		s.MaxUnavailable = rolling.takeAmount("maxUnavailable", 1, 100)
		if s.MaxUnavailable.isNone() {
			r.Add(rolling.pathOf("maxUnavailable"), "must not be 0")
		}
	}
}

func (r *manifestReader) readDaemonSet(spec jsonObject, s *Set) {
	r.readSelectedTemplate(spec, s)
	s.History = readHistoryLimit(spec)
	if rolling, ok := readStrategy(spec.takeObject("updateStrategy"), OnDelete, s); ok {
		s.MaxSurge = rolling.takeAmount("maxSurge", 0, 100)
		s.MaxUnavailable = rolling.takeAmount("maxUnavailable", 1, 100)
		if s.MaxSurge.isNone() == s.MaxUnavailable.isNone() {
			r.Add(rolling.pathOf("maxUnavailable"), "must be 0 if maxSurge is not, and must not be 0 if maxSurge is")
		}
	}
}

// The labels that the API server adds to the template of a Job.
var (
	jobNameLabels = []string{"batch.kubernetes.io/job-name", "job-name"}
	jobUIDLabels  = []string{"batch.kubernetes.io/controller-uid", "controller-uid"}
)

func (r *manifestReader) readJob(spec jsonObject, s *Set) {
	manual := spec.takeBool("manualSelector")
	if !manual {
		labels, _ := pickFields(pickFields(spec.fields["template"], "metadata")["metadata"],
			"labels")["labels"].(map[string]any)
		jsonObject{fields: labels}.dropFields(slices.Concat(jobNameLabels, jobUIDLabels)...)
	}

	r.readTemplate(spec, s)
	if s.Kind == CronJob && spec.fields["selector"] != nil { // its jobs get none
		spec.markUnread("selector")
	}

	if selector := spec.takeSelector("selector"); manual {
		r.keepSelector(spec, selector, s)
	} else if s.Kind == Job && len(r.name) <= 63 { // a longer name is refused later
		for _, label := range jobNameLabels {
			s.Pod.Labels = withEntry(s.Pod.Labels, label, r.name)
		}
	}

	if s.Manifest != nil && s.Pod.Restart == "" {
		r.Add(spec.pathOf("template.spec.restartPolicy"), "must be Never or OnFailure")
	}

	spec.convertsTo("completions", "completions")
	if spec.hasField("completions") || !spec.hasField("parallelism") { // otherwise the pods share a queue
		s.Completions = spec.takeCount("completions", 1, maxPods)
	}

	s.Parallelism = spec.takeCount("parallelism", 1, maxPods)
	s.Indexed = takeOneOf(spec, "completionMode", "NonIndexed", "Indexed") == "Indexed"
	s.Deadline = spec.takeTimeLimit("activeDeadlineSeconds")
	s.TTL = spec.takeTimeLimit("ttlSecondsAfterFinished")
	s.Retries = 6

	r.readJobPolicy(spec, s)
	if s.Policy.countsByIndex() {
		s.Retries = math.MaxInt32
	} else if spec.hasField("backoffLimitPerIndex") {
		// In a stored row with a faulty policy, which is not to retry for ever.
		spec.dropIfEqual("backoffLimit", math.MaxInt32)
		spec.markUnread("backoffLimitPerIndex")
		perIndex := spec.takeInt("backoffLimitPerIndex", 0, 0, math.MaxInt32)
		s.Retries = int(min(int64(perIndex)*int64(max(s.Completions, 1)), math.MaxInt32))
	}

	s.Retries = spec.takeInt("backoffLimit", s.Retries, 0, math.MaxInt32)
	if s.Kind == Job {
		s.Paused = spec.takeBool("suspend")
	} else if spec.fields["suspend"] == true && s.converted != nil {
		s.converted.suspendsJobs = spec.takeBool("suspend")
	}

	spec.dropIfEqual("suspend", false)
	spec.dropIfEqual("managedBy", "kubernetes.io/job-controller")
	if r.isForeignJob() {
		spec.dropFields("managedBy")
	}
}

func (r *manifestReader) readCronJob(spec jsonObject, s *Set) {
	spec.requireFields("schedule", "jobTemplate")
	spec.convertsTo("schedule", "schedule")
	spec.convertsTo("timeZone", "timeZone")
	s.Schedule = spec.takeString("schedule")
	s.TimeZone = spec.takeString("timeZone")
	s.Paused = spec.takeBool("suspend")
	s.Concurrency = takeOneOf(spec, "concurrencyPolicy", Allow, Forbid, Replace)
	s.StartingDeadline = spec.takeTimeLimit("startingDeadlineSeconds")

	s.KeepSucceeded = spec.takeCount("successfulJobsHistoryLimit", 3, math.MaxInt32)
	s.KeepFailed = spec.takeCount("failedJobsHistoryLimit", 1, math.MaxInt32)
	if job := spec.takeObject("jobTemplate"); job.isPresent() {
		r.readJob(job.takeObject("spec"), s)
		meta := job.takeObject("metadata")
		var labels, annotations map[string]string
		read := func(o jsonObject) { labels, annotations = o.takeLabels("labels"), o.takeStringMap("annotations") }
		if meta.readLearntFields(read, "labels", "annotations") && s.converted != nil {
			s.converted.jobLabels = labels
			s.converted.jobAnnotations = annotations
		}
		meta.dropFields("name", "namespace", "creationTimestamp")
	}
}

func manifestOwner() Owner[json.RawMessage] {
	return Owner[json.RawMessage]{
		Prefix:   manifestPrefix,
		Set:      FromManifest,
		Rollback: restoreTemplate,
		checkKey: checkManifestKey,
	}
}

// checkManifestKey refuses a row whose key is not the kind/namespace/name of its manifest.
func checkManifestKey(key string, data json.RawMessage) error {
	var m struct {
		Kind     string
		Metadata struct{ Namespace, Name string }
	}
	if json.Unmarshal(data, &m) != nil || m.Kind == "" || m.Metadata.Name == "" {
		return nil // converting it gives the better error
	}

	want := strings.Join([]string{m.Kind, cmp.Or(m.Metadata.Namespace, "default"), m.Metadata.Name}, "/")
	if key != want {
		return fieldError("Manifest", key, "key", "must be the manifest's kind/namespace/name, "+want)
	}

	return nil
}

// restoreTemplate returns the current manifest with the pod template of an earlier one.
func restoreTemplate(current, earlier json.RawMessage) (json.RawMessage, error) {
	path := []string{"spec", "template"}
	if t, _ := manifest.Kind(current); t.Kind == string(CronJob) {
		path = []string{"spec", "jobTemplate", "spec", "template"}
	}
	return copyJSONField(current, earlier, path)
}

func copyJSONField(to, from json.RawMessage, path []string) (_ json.RawMessage, err error) {
	if len(path) == 0 {
		return from, nil
	}

	var target, source map[string]json.RawMessage
	if json.Unmarshal(to, &target) != nil || json.Unmarshal(from, &source) != nil || target == nil {
		return nil, fieldError("Manifest", "to roll back", path[0], "must be within an object")
	}

	target[path[0]], err = copyJSONField(target[path[0]], source[path[0]], path[1:])
	if err != nil {
		return nil, err
	}

	return json.Marshal(target)
}
