package webhook

import (
	"cmp"
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"path"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/admission"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/admission/admissiontest"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
)

// lab has a registry with webhooks, which answer without a network.
type lab struct {
	*admissiontest.Registry
	// respond returns the members of a webhook's response beside its uid. Default: the request is allowed.
	respond func(name string, request *kube.Object) (string, error)

	mu       sync.Mutex
	asked    []string
	requests []*kube.Object
}

func runLab(t *testing.T, name string, test func(*testing.T, *lab)) {
	t.Run(name, func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			l := &lab{Registry: admissiontest.Open(t)}
			l.respond = func(string, *kube.Object) (string, error) { return allows, nil }

			chain := &admission.Chain{Registry: l.Registry.Registry}
			hooks := &Admission{Store: l.Store, Post: l.post, Logger: slog.New(slog.DiscardHandler)}
			hooks.Install(chain, l.Types)
			chain.Install(l.Types)
			test(t, l)
		})
	})
}

func (l *lab) post(_ context.Context, to Endpoint, _ time.Duration, review, answer any) error {
	sent, err := kube.Decode(kube.Encode(review))
	if err != nil {
		return err
	}

	name := path.Base(*to.URL)
	request := &kube.Object{Object: kube.Field[map[string]any](sent, "request")}
	l.mu.Lock()
	l.asked = append(l.asked, name)
	l.requests = append(l.requests, request)
	l.mu.Unlock()

	members, err := l.respond(name, request)
	if err != nil {
		return err
	}

	// Of two equal members the later counts, so members can also replace the uid, or those of the review.
	return json.Unmarshal(fmt.Appendf(nil, `{"apiVersion":%q,"kind":"AdmissionReview","response":{"uid":%q,%s}}`,
		sent.GetAPIVersion(), request.Object["uid"], members), answer)
}

const (
	mutating, validating = "MutatingWebhookConfiguration", "ValidatingWebhookConfiguration"

	onMaps  = `rules: [{operations: ["*"], apiGroups: [""], apiVersions: [v1], resources: [configmaps]}]`
	onAll   = `rules: [{operations: ["*"], apiGroups: ["*"], apiVersions: ["*"], resources: ["*/*"]}]`
	aMap    = `{metadata: {name: m, labels: {app: web}}, data: {trail: ""}}`
	allows  = `"allowed":true`
	refuses = `"allowed":false`
)

func hookText(name, members string) string {
	if !strings.Contains(members, "sideEffects") {
		members += ", sideEffects: None"
	}
	if !strings.Contains(members, "admissionReviewVersions") {
		members += ", admissionReviewVersions: [v1]"
	}

	return fmt.Sprintf(`{name: %s.hooks.test, clientConfig: {url: "https://hooks.test/%[1]s"}, %s}`, name, members)
}

func (l *lab) addHook(kind, name, members string) {
	l.Add(kind, fmt.Sprintf(`{metadata: {name: %q}, webhooks: [%s]}`, name, hookText(name, members)))
}

func patches(operations string) string {
	return fmt.Sprintf(`%s,"patchType":"JSONPatch","patch":%q`, allows,
		base64.StdEncoding.EncodeToString([]byte(operations)))
}

func TestWhichRequestsAHookSees(t *testing.T) {
	const (
		inTeam = `, namespaceSelector: {matchLabels: {team: a}}`
		oldHPA = `rules: [{operations: [CREATE], apiGroups: [autoscaling], apiVersions: [v1], resources: [horizontalpodautoscalers]}]`
		anHPA  = `{metadata: {name: h}, spec: {maxReplicas: 2, scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: d}}}`
	)

	for _, c := range []struct {
		name, hook, kind, object string
		want                     string // the version and the namespace in the review; "" if there is none
	}{
		{"a rule", onMaps, "ConfigMap", aMap, "v1 default"},
		{"another resource", onMaps, "Secret", "metadata: {name: s}", ""},
		{"no rules", "rules: []", "ConfigMap", aMap, ""},
		{"the object's label", onMaps + ", objectSelector: {matchLabels: {app: web}}", "ConfigMap", aMap, "v1 default"},
		{"another label", onMaps + ", objectSelector: {matchLabels: {app: db}}", "ConfigMap", aMap, ""},
		{"the namespace's label", onMaps + inTeam, "ConfigMap", "metadata: {name: m, namespace: team}", "v1 team"},
		{"another namespace", onMaps + inTeam, "ConfigMap", aMap, ""},
		{"the namespace's name", onMaps + ", namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: default}}", "ConfigMap", aMap, "v1 default"},
		{"a Namespace by its own label", onAll + inTeam, "Namespace", "metadata: {name: new, labels: {team: a}}", "v1 new"},
		{"a Namespace without it", onAll + inTeam, "Namespace", "metadata: {name: new}", ""},
		{"a kind without namespaces", onAll + inTeam, "Node", "metadata: {name: node}", "v1 "},
		{"an equivalent version", oldHPA, "HorizontalPodAutoscaler", anHPA, "v1 default"},
		{"only the exact version", oldHPA + ", matchPolicy: Exact", "HorizontalPodAutoscaler", anHPA, ""},
		{"a configuration", onAll, validating, "metadata: {name: other}", ""},
	} {
		for _, kind := range []string{mutating, validating} {
			runLab(t, c.name+"/"+kind, func(t *testing.T, l *lab) {
				l.Add("Namespace", "metadata: {name: team, labels: {team: a}}")
				l.addHook(kind, "h", c.hook)
				if _, err := l.Try(admissiontest.AsAnn(), c.kind, c.object); err != nil {
					t.Fatal(err)
				}

				var got string
				for _, r := range l.requests {
					got += kube.Field[string](r, "resource", "version") + " " + kube.Field[string](r, "namespace")
				}

				if got != c.want {
					t.Errorf("got %q, want %q", got, c.want)
				}
			})
		}
	}
}

func TestOrderAndReinvocation(t *testing.T) {
	// Each letter is a mutating webhook. A capital one asks for reinvocation, and "n" changes nothing.
	for hooks, want := range map[string]string{
		"ba": "a b z", "A": "a z", "Ab": "a b a z", "aB": "a b z", "AB": "a b a b z", "An": "a n z", "Np": "n p n z",
		"ABn": "a b n a b z",
	} {
		runLab(t, hooks, func(t *testing.T, l *lab) {
			l.respond = func(name string, r *kube.Object) (string, error) {
				trail := kube.Field[string](r, "object", "data", "trail")
				if name == "z" {
					return allows, nil
				}
				if name != "n" {
					trail += name
				}

				return patches(fmt.Sprintf(`[{"op":"replace","path":"/data/trail","value":%q}]`, trail)), nil
			}

			l.addHook(validating, "z", onMaps)
			for letter := range strings.SplitSeq(hooks, "") {
				policy := "Never"
				if letter != strings.ToLower(letter) {
					policy = "IfNeeded"
				}
				l.addHook(mutating, strings.ToLower(letter), onMaps+", reinvocationPolicy: "+policy)
			}

			o, err := l.Try(admissiontest.AsAnn(), "ConfigMap", aMap)
			if got := strings.Join(l.asked, " "); err != nil || got != want {
				t.Fatalf("asked %q, want %q; %v", got, want, err)
			}

			wantTrail := strings.NewReplacer(" ", "", "n", "", "z", "").Replace(want)
			last := kube.Field[string](l.requests[len(l.requests)-1], "object", "data", "trail")
			if stored := kube.Field[string](o, "data", "trail"); stored != wantTrail || last != wantTrail {
				t.Errorf("stored %q and validated %q, want %q", stored, last, wantTrail)
			}
		})
	}
}

func TestValidatingHooksAreAskedAtOnce(t *testing.T) {
	runLab(t, "three", func(t *testing.T, l *lab) {
		l.respond = func(name string, _ *kube.Object) (string, error) {
			time.Sleep(time.Duration('d'-name[0]) * time.Second) // the first answers last
			return refuses, nil
		}
		for _, name := range []string{"c", "a", "b"} {
			l.addHook(validating, name, onMaps)
		}

		began := time.Now()
		_, err := l.Try(admissiontest.AsAnn(), "ConfigMap", aMap)
		took := time.Since(began)
		if took >= 4*time.Second || !strings.Contains(fmt.Sprint(err), `"a.hooks.test" denied`) {
			t.Errorf("after %v: %v", took, err)
		}
	})
}

func TestAnswersAndFailurePolicies(t *testing.T) {
	const add = `[{"op":"add","path":"/data/a","value":"b"}]`
	withoutType := strings.Replace(patches(add), `"patchType":"JSONPatch",`, "", 1)

	for _, c := range []struct {
		name, kind, hook, response string
		want                       string // in the error; "" if the request passes
		canBeIgnored               bool
	}{
		{name: "allowed", response: allows},
		{name: "a patch", response: patches(add)},
		{name: "a replacement of a missing member", response: patches(strings.Replace(add, "add", "replace", 1))},
		{name: "an empty patch", response: patches("[]")},
		{name: "refused", response: refuses, want: "denied the request"},
		{name: "refused with a patch", response: patches(add) + "," + refuses, want: "denied the request"},
		{name: "no connection", want: "no route", canBeIgnored: true},
		{name: "no JSON", response: "odd", want: "invalid character", canBeIgnored: true},
		{name: "another uid", response: allows + `,"uid":"1"`, want: "request's uid", canBeIgnored: true},
		{name: "another uid in v1beta1", hook: ", admissionReviewVersions: [v1beta1]", response: allows + `,"uid":"1"`},
		{name: "another kind", response: allows + `},"kind":"Status","other":{`, want: "AdmissionReview", canBeIgnored: true},
		{name: "no response", response: allows + `},"response":null,"other":{`, want: "response", canBeIgnored: true},
		{name: "no patchType", response: withoutType, want: "patchType", canBeIgnored: true},
		{name: "no patchType in v1beta1", hook: ", admissionReviewVersions: [v1beta1]", response: withoutType},
		{name: "a patch of a validating hook", kind: validating, response: patches(add), want: "no patch", canBeIgnored: true},
		{name: "a patch that is no list", response: patches("{}"), want: "does not apply"},
		{name: "a patch of a missing path", response: patches(`[{"op":"remove","path":"/a/b"}]`), want: "does not apply"},
		{name: "a patch to another type", response: patches(`[{"op":"add","path":"/data","value":1}]`), want: "does not apply"},
		{name: "a patch to an invalid object", response: patches(`[{"op":"add","path":"/data/a b","value":""}]`), want: "is invalid"},
	} {
		for _, policy := range []string{"Fail", "Ignore"} {
			runLab(t, c.name+"/"+policy, func(t *testing.T, l *lab) {
				l.addHook(cmp.Or(c.kind, mutating), "h", onMaps+c.hook+", failurePolicy: "+policy)
				l.respond = func(string, *kube.Object) (string, error) {
					if c.response == "" {
						return "", errors.New("no route")
					}
					return c.response, nil
				}

				opts := admissiontest.AsAnn()
				_, err := l.Try(opts, "ConfigMap", aMap)
				isIgnored := c.canBeIgnored && policy == "Ignore"
				if passes := c.want == "" || isIgnored; passes != (err == nil) {
					t.Fatalf("got %v", err)
				}

				if err != nil && !strings.Contains(err.Error(), c.want) {
					t.Errorf("got %v, want %q", err, c.want)
				}
				if warnings := opts.Warnings.All(); isIgnored != (len(warnings) > 0) {
					t.Errorf("warnings: %q", warnings)
				}
			})
		}
	}
}

func TestWhatAReviewSays(t *testing.T) {
	runLab(t, "each operation", func(t *testing.T, l *lab) {
		l.addHook(validating, "h", onMaps+", sideEffects: NoneOnDryRun")
		maps, name := l.Type("ConfigMap"), kube.Name{Namespace: "default", Name: "m"}
		ann, dryRun := admissiontest.AsAnn(), admissiontest.AsAnn()
		dryRun.DryRun = true

		_, err1 := l.Try(dryRun, "ConfigMap", aMap)
		_, err2 := l.Try(ann, "ConfigMap", aMap) // the dry run has stored nothing
		_, err3 := l.Update(t.Context(), maps, name, ann, func(o *kube.Object) error { o.SetLabels(nil); return nil })
		_, _, err4 := l.Delete(t.Context(), maps, name, ann, metav1.DeleteOptions{DryRun: []string{metav1.DryRunAll}})
		_, _, err5 := l.Delete(t.Context(), maps, name, kube.Options{}, metav1.DeleteOptions{}) // the server's own
		if err := errors.Join(err1, err2, err3, err4, err5); err != nil {
			t.Fatal(err)
		}

		var got []string
		for _, r := range l.requests {
			at := func(path ...string) any { return kube.Field[any](r, path...) }
			got = append(got, fmt.Sprint([]any{
				at("operation"), at("userInfo", "username"), at("name"), at("object", "kind"), at("oldObject", "kind"),
				at("dryRun"), at("options", "kind"), at("options", "dryRun"),
			}))
		}

		want := []string{
			"[CREATE ann m ConfigMap <nil> true CreateOptions [All]]",
			"[CREATE ann m ConfigMap <nil> false CreateOptions <nil>]",
			"[UPDATE ann m ConfigMap ConfigMap false UpdateOptions <nil>]",
			"[DELETE ann m <nil> ConfigMap true DeleteOptions [All]]",
		}
		if !slices.Equal(got, want) {
			t.Errorf("got %q", got)
		}
	})
}

func TestInvalidConfigurations(t *testing.T) {
	runLab(t, "fields", func(t *testing.T, l *lab) {
		for field, hooks := range map[string]string{
			"[0].sideEffects":             hookText("a", onMaps+", sideEffects: Some"),
			"[0].timeoutSeconds":          hookText("a", onMaps+", timeoutSeconds: 31"),
			"[0].failurePolicy":           hookText("a", onMaps+", failurePolicy: Retry"),
			"[0].matchPolicy":             hookText("a", onMaps+", matchPolicy: Close"),
			"[0].reinvocationPolicy":      hookText("a", onMaps+", reinvocationPolicy: Always"),
			"[0].admissionReviewVersions": hookText("a", onMaps+", admissionReviewVersions: [v2]"),
			"[0].objectSelector":          hookText("a", onMaps+", objectSelector: {matchExpressions: [{key: a, operator: In}]}"),
			"[0].rules[0]":                hookText("a", "rules: [{operations: [CREATE]}]"),
			"[0].matchConditions[1].name": hookText("a", onMaps+`, matchConditions: [{name: a, expression: "true"}, {name: a, expression: "true"}]`),
			"[1].name":                    hookText("a", onMaps) + "," + hookText("a", onMaps),
		} {
			_, err := l.Try(admissiontest.AsAnn(), mutating, "{metadata: {name: a}, webhooks: ["+hooks+"]}")
			if !strings.Contains(fmt.Sprint(err), "webhooks"+field) {
				t.Errorf("%s: got %v", field, err)
			}
		}
	})
}
