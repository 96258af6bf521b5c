package scenarios

import (
	"context"
	"fmt"
	"maps"
	"net/http"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"

	appsv1 "k8s.io/api/apps/v1"
	batchv1 "k8s.io/api/batch/v1"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/servertest"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// TestEveryFieldIsHonouredRefusedOrWarnedOf writes each field of Kubernetes' types with at least two values, and an
// enumeration with all of its values and an invalid one. The values that are accepted without a warning must all give
// different rows. A refusal counts only if refusedFields expects it, so a poor sample cannot hide a field.
//
// The tables are in every_field_tables_test.go. A new field of k8s.io/api needs no entry to be tested. Under the race
// detector, each commit writes one in four members of each object, and the nightly run writes all.
func TestEveryFieldIsHonouredRefusedOrWarnedOf(t *testing.T) {
	scale.Gate(t)

	const batchNS = "/apis/batch/v1/namespaces/default/"
	enumerations := readEnumerations(t)

	for _, kind := range []walkedKind{
		{"v1", "Pod", coreNS + "pods", reflect.TypeFor[corev1.PodSpec]()},
		{"v1", "Service", coreNS + "services", reflect.TypeFor[corev1.ServiceSpec]()},
		{"v1", "ReplicationController", coreNS + "replicationcontrollers", reflect.TypeFor[corev1.ReplicationControllerSpec]()},
		{"apps/v1", "Deployment", appsNS + "deployments", reflect.TypeFor[appsv1.DeploymentSpec]()},
		{"apps/v1", "ReplicaSet", appsNS + "replicasets", reflect.TypeFor[appsv1.ReplicaSetSpec]()},
		{"apps/v1", "StatefulSet", appsNS + "statefulsets", reflect.TypeFor[appsv1.StatefulSetSpec]()},
		{"apps/v1", "DaemonSet", appsNS + "daemonsets", reflect.TypeFor[appsv1.DaemonSetSpec]()},
		{"batch/v1", "Job", batchNS + "jobs", reflect.TypeFor[batchv1.JobSpec]()},
		{"batch/v1", "CronJob", batchNS + "cronjobs", reflect.TypeFor[batchv1.CronJobSpec]()},
	} {
		t.Run(kind.name, func(t *testing.T) {
			servertest.Run(t, withImagesAndNoScheduler(), func(t *testing.T, c *servertest.Cluster) {
				for _, object := range neededObjects {
					c.Do("POST", object[0], object[1])
				}

				w := &fieldWalk{T: t, cluster: c, kind: kind, enumerations: enumerations}
				w.isInSample = scale.RaceSample(t, 4)
				w.expectRepeatableRows()
				w.walkStruct(fieldPlace{
					path:    "spec",
					members: minimalValue(kind.spec),
					embed:   func(spec map[string]any) map[string]any { return spec },
				}, kind.spec)

				t.Logf("%d fields, %d writes", w.fields, w.writes)
			})
		})
	}
}

func TestTemplatesPassOnTheirMetadata(t *testing.T) {
	scale.Gate(t)

	runSets(t, func(t *testing.T, c *servertest.Cluster, _ *cluster.Node) {
		const metadata = "labels: {a: b}, annotations: {c: d}"
		c.Do("POST", setsApps+"statefulsets", setManifest("apps/v1", "StatefulSet",
			strings.Replace(setsSelected, "metadata: {", "metadata: {finalizers: [example.com/a], ", 1)+
				", volumeClaimTemplates: [{metadata: {name: data, "+metadata+"}, "+
				"spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Ki}}}}]"))
		c.Do("POST", setsBatch+"cronjobs", setManifest("batch/v1", "CronJob",
			"schedule: '* * * * *', jobTemplate: {metadata: {"+metadata+"}, spec: {"+setsJob+"}}"))

		for _, list := range []string{coreNS + "persistentvolumeclaims", setsBatch + "jobs"} {
			c.Await(list+"?labelSelector=a=b", "items.0.metadata.annotations.c", "d")
		}

		c.Await(podsAt+"/web-0", "metadata.finalizers.0", "example.com/a")
	})
}

func withImagesAndNoScheduler() (cfg servertest.Config) {
	cfg.Cluster.Node.Tune = func(p *cluster.Parts) { p.Scheduler = nil }
	cfg.Cluster.Node.Addons = []cluster.Addon{{
		Name:     "images",
		Open:     func(*cluster.Node) (cluster.Attachment, error) { return cluster.Attachment{}, nil },
		RunImage: func(context.Context, cluster.Running) error { return nil },
	}}
	return cfg
}

type walkedKind struct {
	version, name, url string
	spec               reflect.Type
}

type fieldWalk struct {
	*testing.T
	cluster      *servertest.Cluster
	kind         walkedKind
	enumerations map[string][]any // by the path of the type's package, and its name
	isInSample   func(member int) bool

	members, fields, writes int
}

// expectRepeatableRows fails if the rows have something random, which would make each field look honoured.
func (w *fieldWalk) expectRepeatableRows() {
	first := w.write("spec", minimalValue(w.kind.spec))
	second := w.write("spec", minimalValue(w.kind.spec))
	if first.refusal != "" || first != second {
		w.Fatalf("the same spec gives\n%+v and\n%+v", first, second)
	}
}

// fieldPlace is an object within a valid spec.
type fieldPlace struct {
	path    string
	members map[string]any
	embed   func(members map[string]any) (spec map[string]any)
}

// with returns the members of the place and those that fieldContexts has for the keys.
func (p fieldPlace) with(keys ...string) map[string]any {
	members := maps.Clone(p.members)
	for _, key := range keys {
		maps.Copy(members, parseSample[map[string]any](lookUpSample(fieldContexts, key)))
	}
	maps.DeleteFunc(members, func(_ string, value any) bool { return value == nil })
	return members
}

func (w *fieldWalk) walkStruct(at fieldPlace, t reflect.Type) {
	for field := range t.Fields() {
		name, _, _ := strings.Cut(field.Tag.Get("json"), ",")
		key := strings.Replace(t.Name(), "EphemeralContainerCommon", "Container", 1) + "." + name

		element, isList := field.Type, field.Type.Kind() == reflect.Slice
		if isList || element.Kind() == reflect.Pointer {
			element = element.Elem()
		}

		w.members++
		switch {
		case !isSetting(t, name):
		case name == "":
			w.walkStruct(at, element)
		case !w.isInSample(w.members):
		case element.Kind() != reflect.Struct || samplesByType[element.Name()] != "":
			w.checkField(at, key, name, w.listSamples(key, element, isList))
		case w.skipsDepthsOf(at.path):
		default:
			w.walkMember(at, key, name, element, isList)
		}
	}
}

// skipsDepthsOf reports whether only the plain fields of an object are written. All kinds share the reader of a pod's
// spec, so its depths are walked for a Pod and, each night, for one kind of set. Likewise the depths of probes, hooks
// and variables are walked for the first container and, each night, for the others.
func (w *fieldWalk) skipsDepthsOf(path string) bool {
	isNightly := scale.Factor() >= 1
	if strings.HasSuffix(path, ".template.spec") {
		return w.kind.name != "StatefulSet" || !isNightly
	}
	return !isNightly && partOfFurtherContainer.MatchString(path)
}

var partOfFurtherContainer = regexp.MustCompile(
	`\.(containers\[1\]|(init|ephemeral)Containers\[0\])\.(\w+Probe|lifecycle\.|env)`)

// walkMember adds an element to a list. The lists of containers get a second walk, since the first container and
// sidecars are read in other ways.
func (w *fieldWalk) walkMember(at fieldPlace, key, name string, t reflect.Type, isList bool) {
	earlier, _ := at.members[name].([]any)
	enter := func(index int, members map[string]any) {
		inner := fieldPlace{path: at.path + "." + name, members: members}
		if isList {
			inner.path += fmt.Sprintf("[%d]", index)
		}

		inner.embed = func(members map[string]any) map[string]any {
			outer := at.with(key)
			outer[name] = members
			if isList {
				outer[name] = append(slices.Clone(earlier[:index]), members)
			}
			return at.embed(outer)
		}

		w.walkUnlessSettled(inner, t)
	}

	members, isGiven := at.members[name].(map[string]any)
	if !isGiven {
		members = minimalValue(t)
	}
	enter(len(earlier), members)

	switch key {
	case "PodSpec.containers":
		enter(0, earlier[0].(map[string]any))
	case "PodSpec.initContainers":
		enter(0, parseSample[map[string]any]("{name: sidecar, image: a, restartPolicy: Always}"))
	}
}

// walkUnlessSettled skips the fields of an object that is refused or warned of as a whole.
func (w *fieldWalk) walkUnlessSettled(at fieldPlace, t reflect.Type) {
	switch o := w.write(at.path, at.embed(at.members)); {
	case o.refusal != "":
		w.expectRefusal(at.path, o.refusal)
	case !o.isWarnedOf:
		w.walkStruct(at, t)
	}
}

func (w *fieldWalk) listSamples(key string, t reflect.Type, isList bool) (values []any) {
	values = w.enumerations[t.PkgPath()+"."+t.Name()]
	if own := lookUpSample(fieldSamples, key); own != "" {
		return parseSample[[]any](own)
	}

	if values != nil {
		values = append(slices.Clone(values), invalidWord)
	} else {
		values = parseSample[[]any](sampleOfType(t))
	}

	if isList {
		for i, value := range values {
			values[i] = []any{value}
		}
	}

	return values
}

func (w *fieldWalk) checkField(at fieldPlace, key, name string, values []any) {
	w.fields++
	path := at.path + "." + name
	if len(values) < 2 {
		w.Errorf("%s needs two samples", path)
	}

	valueOfRows := map[string]string{}
	for _, value := range values {
		text := strings.Trim(fmt.Sprint(value), "[]")
		members := at.with(key, key+"="+text)
		members[name] = value

		o := w.write(path, at.embed(members))
		other, isSame := valueOfRows[o.rows]
		switch {
		case o.refusal != "" && text != invalidWord:
			w.expectRefusal(path+"="+text, o.refusal)
		case o.refusal != "" || o.isWarnedOf:
		case isSame && !w.isExcused(path, other, text):
			w.Errorf("%s: %q and %q give the same rows, and no warning", path, other, text)
		default:
			valueOfRows[o.rows] = text
		}
	}
}

func (w *fieldWalk) matches(pattern, path string) bool {
	return regexp.MustCompile(pattern).MatchString(w.kind.name + " " + path)
}

func (w *fieldWalk) expectRefusal(path, refusal string) {
	if !slices.ContainsFunc(refusedFields, func(pattern string) bool { return w.matches(pattern, path) }) {
		w.Errorf("%s needs a valid sample, or an entry in refusedFields: %s", path, refusal)
	}
}

func (w *fieldWalk) isExcused(path, a, b string) bool {
	for pattern := range honouredElsewhere {
		if w.matches(pattern, path) {
			return true
		}
	}
	return slices.ContainsFunc(synonyms, func(pattern string) bool { return w.matches(pattern, path+"="+a+"="+b) })
}

type writeOutcome struct {
	refusal    string
	isWarnedOf bool // the field, or an object around it
	rows       string
}

func (w *fieldWalk) write(path string, spec map[string]any) writeOutcome {
	w.writes++
	name := fmt.Sprint("sample-", w.writes)
	object := map[string]any{"apiVersion": w.kind.version, "kind": w.kind.name, "spec": spec}
	object["metadata"] = map[string]any{"name": name, "labels": map[string]any{"app": "a", "a": "a", "b": "b"}}

	answer := w.create(name, object)
	if answer.Code >= http.StatusBadRequest {
		return writeOutcome{refusal: answer.At("message")}
	}

	o := writeOutcome{rows: strings.ReplaceAll(w.readRows(name), name, "sample")}
	for _, warning := range answer.Header.Values("Warning") {
		warned, _, _ := strings.Cut(warning[strings.Index(warning, `"`)+1:], " ")
		isAround := path == warned || strings.HasPrefix(path, warned+".") || strings.HasPrefix(path, warned+"[")
		if (isAround || strings.HasPrefix(warned, path+"[")) && !w.dependsOnNodes(object, warned) {
			o.isWarnedOf = true
		}
	}

	return o
}

// create adds ephemeral containers in the only way that Kubernetes allows.
func (w *fieldWalk) create(name string, object map[string]any) servertest.Answer {
	client := w.cluster.With("Content-Type", "application/json")
	if spec := object["spec"].(map[string]any); w.kind.name != "Pod" || spec["ephemeralContainers"] == nil {
		return client.Try("POST", w.kind.url, string(kube.Encode(object)))
	}

	plain := &kube.Object{Object: runtime.DeepCopyJSON(object)}
	kube.SetField(plain, nil, "spec", "ephemeralContainers")
	client.Do("POST", w.kind.url, string(kube.Encode(plain.Object)))
	return client.Try("PUT", w.kind.url+"/"+name+"/ephemeralcontainers", string(kube.Encode(object)))
}

// dependsOnNodes reports whether nodes with network namespaces and tokens would cause no warning of a field. The nodes
// of the test have neither, and the field must then reach the rows.
func (w *fieldWalk) dependsOnNodes(object map[string]any, path string) bool {
	here, _ := workload.Runtime{Containers: true}.UnreadFields(kube.Encode(object)) // a Service has none
	if !slices.Contains(here, path) {
		return false
	}
	anywhere, _ := workload.Runtime{Containers: true, Namespaces: true, Tokens: true}.UnreadFields(kube.Encode(object))
	return !slices.Contains(anywhere, path)
}

// unreadParts matches the members of a row that only name what nothing understands.
var unreadParts = regexp.MustCompile(`"other":(\[[^\]]*\]|"[^"]*")`)

// readRows returns what controllers and nodes get to see of an object.
func (w *fieldWalk) readRows(name string) string {
	node, key := w.cluster.Node("n1"), "default/"+name
	check := func(err error) {
		if err != nil {
			w.Fatal(err)
		}
	}

	var seen any
	switch w.kind.name {
	case "Service":
		row, err := node.Services.Get(w.Context(), key)
		check(err)
		w.cluster.Do("DELETE", w.kind.url+"/"+name, "")
		seen = withoutAllocations(row.Value)
	case "Pod":
		row, err := node.Pods.Get(w.Context(), key)
		check(err)
		row.Value.Status = workload.PodStatus{}
		seen = row.Value
	default:
		row, err := node.Manifests.Get(w.Context(), w.kind.name+"/"+key)
		check(err)
		set, err := workload.FromManifest(row.Value)
		check(err)
		set.Manifest, set.Unread = nil, nil
		seen = set
	}

	return unreadParts.ReplaceAllString(string(kube.Encode(seen)), "")
}

// withoutAllocations hides the addresses and ports that the cluster has chosen, or any two services would differ.
func withoutAllocations(service any) string {
	return allocated.ReplaceAllStringFunc(string(kube.Encode(service)), func(value string) string {
		if slices.ContainsFunc(requestedAllocations, func(own string) bool { return strings.Contains(value, own) }) {
			return value
		}
		return "allocated"
	})
}

var allocated = regexp.MustCompile(`"clusterIP":"[\d.]+"|"clusterIPs":\["[\d.]+"|odePort":\d+`)
