package limitrange_test

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/admission/admissiontest"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/limitrange"
)

// runWith has a LimitRange for each text of items.
func runWith(t *testing.T, test func(*testing.T, *admissiontest.Registry), items ...string) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		r := admissiontest.Open(t)
		limitrange.Install(r.Registry, r.Types)
		for i, text := range items {
			r.Add("LimitRange", fmt.Sprintf("{metadata: {name: r%d}, spec: {limits: [%s]}}", i, text))
		}

		test(t, r)
	})
}

func TestDefaults(t *testing.T) {
	const (
		usual = "{type: Container, default: {cpu: 500m, memory: 1Gi}, defaultRequest: {cpu: 100m}}"
		set   = "LimitRanger plugin set: "
	)

	for _, c := range []struct {
		ranges         []string
		spec           string
		want, wantNote string // of the first container
	}{
		{nil, "containers: [{name: a}]", "map[]", ""},
		{
			[]string{usual}, "containers: [{name: a}], initContainers: [{name: i, resources: {limits: {cpu: 1}}}]",
			"map[limits:map[cpu:500m memory:1Gi] requests:map[cpu:100m memory:1Gi]]",
			set + "cpu, memory request for container a; cpu, memory limit for container a; " +
				"memory request for init container i; memory limit for init container i",
		},
		{
			[]string{usual},
			"containers: [{name: a, resources: {limits: {cpu: 300m}, requests: {memory: 1Mi}}}]",
			"map[limits:map[cpu:300m memory:1Gi] requests:map[cpu:300m memory:1Mi]]",
			set + "memory limit for container a",
		},
		{
			[]string{usual}, "containers: [{name: a, resources: {limits: {cpu: 0, memory: 2Gi}}}]",
			"map[limits:map[cpu:0 memory:2Gi] requests:map[cpu:0 memory:2Gi]]", "",
		},
		{
			[]string{"{type: Container, max: {cpu: 2}, min: {memory: 1Mi}}"}, "containers: [{name: a}]",
			"map[limits:map[cpu:2] requests:map[cpu:2 memory:1Mi]]",
			set + "cpu, memory request for container a; cpu limit for container a",
		},
		{
			[]string{"{type: Container, default: {cpu: 1}}", "{type: Container, default: {cpu: 2}}"},
			"containers: [{name: a}]",
			"map[limits:map[cpu:1] requests:map[cpu:1]]",
			set + "cpu request for container a; cpu limit for container a",
		},
	} {
		runWith(t, func(t *testing.T, r *admissiontest.Registry) {
			pod, err := r.Try(admissiontest.AsAnn(), "Pod", "{metadata: {name: p}, spec: {"+withImages(c.spec)+"}}")
			if err != nil {
				t.Fatal(err)
			}

			first := kube.Field[[]any](pod, "spec", "containers")[0].(map[string]any)
			note := pod.GetAnnotations()["kubernetes.io/limit-ranger"]
			if got := fmt.Sprint(first["resources"]); got != c.want || note != c.wantNote {
				t.Errorf("%s with %s: got %s and %q", c.spec, c.ranges, got, note)
			}
		}, c.ranges...)
	}
}

func withImages(spec string) string { return strings.ReplaceAll(spec, "{name:", "{image: i, name:") }

func TestBounds(t *testing.T) {
	one := func(resources string) string { return "containers: [{name: a, resources: {" + resources + "}}]" }
	const (
		two      = "containers: [{name: a, resources: {limits: {cpu: 1}}}, {name: b, resources: {limits: {cpu: 1}}}]"
		sidecar  = "{name: s, restartPolicy: Always, resources: {limits: {cpu: 1}}}"
		largeOne = "{name: i, resources: {limits: {cpu: 3}}}"
	)

	for _, c := range []struct{ item, spec, want string }{
		{"Container, min: {cpu: 100m}", one("requests: {cpu: 100m}"), ""},
		{"Container, min: {cpu: 100m}", one("requests: {cpu: 99m}"), "minimum cpu usage per Container is 100m, but request is 99m"},
		{"Container, max: {memory: 128Mi}", one("limits: {memory: 134217728}"), ""},
		{
			"Container, max: {memory: 128Mi}", one("limits: {memory: 4Gi}"),
			"maximum memory usage per Container is 128Mi, but limit is 4Gi",
		},
		{"Container, max: {cpu: 2}", two + ", initContainers: [" + largeOne + "]", "maximum cpu usage per Container is 2, but limit is 3"},
		{
			"Container, max: {cpu: 1, memory: 1}", one("limits: {cpu: 2, memory: 2}"),
			"[maximum cpu usage per Container is 1, but limit is 2, maximum memory usage per Container is 1, but limit is 2]",
		},
		{"Container, maxLimitRequestRatio: {cpu: 1.1}", one("requests: {cpu: 100m}, limits: {cpu: 110m}"), ""},
		{
			"Container, maxLimitRequestRatio: {cpu: 2}", one("requests: {cpu: 100m}, limits: {cpu: 250m}"),
			"cpu max limit to request ratio per Container is 2, but provided ratio is 2.500000",
		},
		{
			"Container, maxLimitRequestRatio: {cpu: 2}", one(""),
			"cpu max limit to request ratio per Container is 2, but no request is specified or request is 0",
		},
		{
			"Container, maxLimitRequestRatio: {cpu: 2}", one("requests: {cpu: 1}"),
			"cpu max limit to request ratio per Container is 2, but no limit is specified or limit is 0",
		},
		{"Pod, min: {cpu: 2}", two, ""},
		{"Pod, min: {cpu: 1}", one(""), "minimum cpu usage per Pod is 1.  No request is specified"},
		{"Pod, max: {cpu: 1}", one(""), "maximum cpu usage per Pod is 1.  No limit is specified"},
		{"Pod, max: {cpu: 1}", two, "maximum cpu usage per Pod is 1, but limit is 2"},
		{
			"Pod, max: {cpu: 2}",
			"containers: [{name: a, resources: {limits: {cpu: 1}}}, {name: b, resources: {requests: {cpu: 2}}}]",
			"maximum cpu usage per Pod is 2, but request is 3",
		},
		{
			"Pod, min: {cpu: 2}",
			"containers: [{name: a, resources: {limits: {cpu: 1}}}, {name: b, resources: {requests: {cpu: 2}}}]",
			"minimum cpu usage per Pod is 2, but limit is 1",
		},
		{"Pod, max: {cpu: 3}", two + ", initContainers: [" + largeOne + "," + sidecar + "]", ""},
		{"Pod, max: {cpu: 3}", two + ", initContainers: [" + sidecar + "," + largeOne + "]", "maximum cpu usage per Pod is 3, but limit is 4"},
		{"Pod, max: {cpu: 2}", two + ", initContainers: [" + sidecar + "]", "maximum cpu usage per Pod is 2, but limit is 3"},
		{"Pod, max: {cpu: 2}", two + ", resources: {limits: {cpu: 5}}", "maximum cpu usage per Pod is 2, but limit is 5"},
		{"PersistentVolumeClaim, max: {storage: 1}", two, ""},
	} {
		runWith(t, func(t *testing.T, r *admissiontest.Registry) {
			_, err := r.Try(admissiontest.AsAnn(), "Pod", "{metadata: {name: p}, spec: {"+withImages(c.spec)+"}}")
			if c.want == "" && err != nil || c.want != "" && fmt.Sprint(err) != `pods "p" is forbidden: `+c.want {
				t.Errorf("%s with %s: got %v", c.spec, c.item, err)
			}
		}, "{type: "+c.item+"}")
	}
}

func TestClaims(t *testing.T) {
	claim := func(name, size string) string {
		return fmt.Sprintf("{metadata: {name: %s}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: %s}}}}",
			name, size)
	}

	runWith(t, func(t *testing.T, r *admissiontest.Registry) {
		const kind = "PersistentVolumeClaim"
		ann := admissiontest.AsAnn()
		r.Add(kind, claim("old", "5Gi"))
		r.Add("LimitRange", "{metadata: {name: r}, spec: {limits: [{type: "+kind+
			", min: {storage: 1Gi}, max: {storage: 2Gi}}]}}")

		change := func(value string, path ...string) error {
			_, err := r.Update(t.Context(), r.Type(kind), kube.Name{Namespace: "default", Name: "old"}, ann,
				func(o *kube.Object) error { kube.SetField(o, value, path...); return nil })
			return err
		}
		create := func(size string) error { _, err := r.Try(ann, kind, claim("new", size)); return err }

		for _, c := range []struct {
			got  error
			want string
		}{
			{create("1Mi"), "minimum storage usage per PersistentVolumeClaim is 1Gi, but request is 1Mi"},
			{create("3Gi"), "maximum storage usage per PersistentVolumeClaim is 2Gi, but request is 3Gi"},
			{create("2Gi"), "<nil>"},
			{change("b", "metadata", "labels", "a"), "<nil>"},
			{change("6Gi", "spec", "resources", "requests", "storage"), "but request is 6Gi"},
		} {
			if !strings.HasSuffix(fmt.Sprint(c.got), c.want) {
				t.Errorf("got %v, want %s", c.got, c.want)
			}
		}
	})
}

func TestInvalidRanges(t *testing.T) {
	runWith(t, func(t *testing.T, r *admissiontest.Registry) {
		for item, want := range map[string]string{
			"{}":                                                                                 "[0].type: Invalid",
			"{type: Pod}, {type: Pod}":                                                           "[1].type: Duplicate",
			"{type: container}":                                                                  "must be a standard limit type",
			"{type: Pod, default: {cpu: 1}}":                                                     "default: Forbidden",
			"{type: Pod, defaultRequest: {cpu: 1}}":                                              "defaultRequest: Forbidden",
			"{type: PersistentVolumeClaim}":                                                      "either minimum or maximum storage",
			"{type: Container, max: {storage: 1}}":                                               "must be a standard resource for containers",
			"{type: a.example/b, max: {odd: 1}}":                                                 "must be a standard resource type",
			"{type: Pod, min: {cpu: -1}}":                                                        "greater than or equal to 0",
			"{type: Pod, min: {cpu: 2}, max: {cpu: 1}}":                                          "min value 2 is greater than max value 1",
			"{type: Container, default: {cpu: 2}, max: {cpu: 1}}":                                "default value 2 is greater than max value 1",
			"{type: Container, default: {cpu: 1}, defaultRequest: {cpu: 2}}":                     "default request value 2 is greater than default value 1",
			"{type: Pod, maxLimitRequestRatio: {cpu: 0.5}}":                                      "ratio 500m is less than 1",
			"{type: Pod, min: {cpu: 1}, max: {cpu: 2}, maxLimitRequestRatio: {cpu: 3}}":          "ratio 3 is greater than max/min = 2.000000",
			"{type: Pod, min: {cpu: 0.1}, max: {cpu: 0.3}, maxLimitRequestRatio: {cpu: 3}}":      "<nil>",
			"{type: Container, default: {a.example/gpu: 2}, defaultRequest: {a.example/gpu: 1}}": "must equal",
		} {
			_, err := r.Try(admissiontest.AsAnn(),
				"LimitRange", "{metadata: {generateName: r}, spec: {limits: ["+item+"]}}")
			if !strings.Contains(fmt.Sprint(err), want) {
				t.Errorf("%s: got %v, want %s", item, err, want)
			}
		}
	})
}
