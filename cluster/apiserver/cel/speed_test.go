package cel_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sync/errgroup"

	"github.com/clusterparts/clusterparts/cluster/apiserver/cel"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/accounts"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/admission"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/admission/admissiontest"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/limitrange"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/policy"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/rules"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/webhook"
)

// chartPod has the weight of a chart's: about 3 KB.
func chartPod() string {
	var env []string
	for i := range 15 {
		env = append(env, fmt.Sprintf("{name: SETTING_NUMBER_%d, value: a-value-of-the-usual-length}", i))
	}

	return `{metadata: {name: web-5d4f8b7c9-abcde, labels: {app.kubernetes.io/name: web, app.kubernetes.io/instance: shop, pod-template-hash: 5d4f8b7c9}},
		spec: {securityContext: {runAsNonRoot: true, fsGroup: 1000}, containers: [
			{name: web, image: "registry.example/shop/web:1.2.3", env: [` + strings.Join(env, ",") + `], ports: [{name: http, containerPort: 8080}],
				resources: {requests: {cpu: 100m, memory: 128Mi}, limits: {memory: 256Mi}},
				livenessProbe: {httpGet: {path: /live, port: http}}, readinessProbe: {httpGet: {path: /ready, port: http}},
				securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}},
				volumeMounts: [{name: config, mountPath: /etc/web}, {name: keys, mountPath: /etc/keys}, {name: tmp, mountPath: /tmp}]},
			{name: metrics, image: "registry.example/shop/metrics:4.5.6", args: [--listen=:9100, "--target=http://localhost:8080"],
				ports: [{name: metrics, containerPort: 9100}], readinessProbe: {tcpSocket: {port: metrics}}}],
		volumes: [{name: config, configMap: {name: web}}, {name: keys, secret: {secretName: web}}, {name: tmp, emptyDir: {}}]}}`
}

// openTeams returns a registry in which each namespace has an account, a LimitRange, a policy and a binding.
func openTeams(b *testing.B, count int) *admissiontest.Registry {
	r := admissiontest.Open(b)
	r.Mutate = append(r.Mutate, (&accounts.Accounts{Registry: r.Registry, Types: r.Types, HasTokens: true}).Admit)
	limitrange.Install(r.Registry, r.Types)

	chain := &admission.Chain{Registry: r.Registry}
	policy.Install(chain, r.Types, rules.Unwrap(rules.Handle(cel.Rules)))
	(&webhook.Admission{Store: r.Store}).Install(chain, r.Types)
	chain.Install(r.Types)

	var g errgroup.Group
	g.SetLimit(64)
	for i := range count {
		name := fmt.Sprint("team-", i)
		in := "metadata: {name: default, namespace: " + name + "}"
		for kind, text := range map[string]string{
			"Namespace":      "metadata: {name: " + name + "}",
			"ServiceAccount": "{" + in + ", imagePullSecrets: [{name: registry}]}",
			"LimitRange":     "{" + in + ", spec: {limits: [{type: Container, default: {cpu: 500m, memory: 256Mi}, max: {cpu: 2, memory: 1Gi}}]}}",
			"ValidatingAdmissionPolicy": named(name, on("/v1/pods")+", "+
				validating("object.spec.containers.all(c, c.image.startsWith('registry.example/') && has(c.resources.limits))")),
			"ValidatingAdmissionPolicyBinding": named(name, denies+", policyName: "+name+
				", matchResources: {namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: "+name+"}}}"),
		} {
			o := r.Parse(kind, text)
			g.Go(func() error { _, err := r.Create(b.Context(), r.Type(kind), o); return err })
		}
	}

	if err := g.Wait(); err != nil {
		b.Fatal(err)
	}

	return r
}

// BenchmarkAdmissionOfAPod has the LimitRange, the account, the policies and the search for webhooks. It takes the
// namespaces in turn.
func BenchmarkAdmissionOfAPod(b *testing.B) {
	for _, count := range []int{1, 5000} {
		b.Run(fmt.Sprint(count, " namespaces"), func(b *testing.B) {
			r := openTeams(b, count)
			pod := r.Parse("Pod", chartPod())
			steps := slices.Concat(r.Mutate, r.Validate)

			newChange := func(i int) *kube.Change {
				o := pod.DeepCopy()
				o.SetNamespace(fmt.Sprint("team-", i%count))
				return &kube.Change{Options: admissiontest.AsAnn(), Type: r.Type("Pod"), Name: kube.NameOf(o), New: o}
			}

			for i := range count { // the first pod of a namespace fills the caches
				admit(b, steps, newChange(i))
			}

			var changes []*kube.Change
			b.ReportAllocs()
			for i := 0; b.Loop(); i++ {
				if i%batch == 0 { // stopping the timer is too slow to do it for each pod
					b.StopTimer()
					changes = changes[:0]
					for j := range batch {
						changes = append(changes, newChange(i+j))
					}
					b.StartTimer()
				}

				admit(b, steps, changes[i%batch])
			}

			b.ReportMetric(float64(len(kube.Encode(changes[0].New.Object))), "B/pod")
		})
	}
}

const batch = 200

func admit(b *testing.B, steps []func(context.Context, *kube.Change) error, c *kube.Change) {
	for _, step := range steps {
		if err := step(b.Context(), c); err != nil {
			b.Fatal(err)
		}
	}
}
