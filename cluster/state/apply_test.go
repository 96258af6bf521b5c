package state_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/client"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
	"github.com/clusterparts/clusterparts/raftstore/table"
	"github.com/clusterparts/clusterparts/scheduler"
	"sigs.k8s.io/yaml"
)

// lab has the tables of a store without any node.
type lab struct {
	*testing.T
	state.Tables
	ctx   context.Context
	store table.Store
}

func onStoreAndClient(t *testing.T, test func(*lab)) {
	for _, through := range []string{"store", "client"} {
		t.Run(through, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				servers := raftstoretest.New(t, 1)
				l := &lab{T: t, ctx: t.Context(), store: servers.Leader()}
				if through == "client" {
					state.NewTables(state.Config{Store: l.store}) // as the node does whose client it is
					c, err := client.Open(client.Config{
						Servers: []string{servers.Addr(servers.Names()[0])},
						Network: servers.Network("app"),
					})
					l.check(nil, err)
					defer c.Close()
					l.store = c
				}

				l.Tables = state.NewTables(state.Config{
					Store:     l.store,
					Network:   state.PodNetwork{Mode: state.Loopback},
					SecretKey: make([]byte, 32),
				})

				test(l)
			})
		})
	}
}

func (l *lab) check(_ any, err error) {
	l.Helper()
	if err != nil {
		l.Fatal(err)
	}
}

func (l *lab) apply(text string) state.Applied {
	l.Helper()
	_, applied, err := l.Apply(l.ctx, []byte(text))
	l.check(nil, err)
	return applied[0]
}

func (l *lab) kind(name string) state.Kind {
	l.Helper()
	k, err := l.Kind(name)
	l.check(nil, err)
	return k
}

// expectWritten compares what Get and List have for the object "a" with a manifest. "" stands for none.
func (l *lab) expectWritten(k state.Kind, when, text string) state.Object {
	l.Helper()
	o, err := k.Get(l.ctx, "", "a")
	l.check(nil, err)

	var want []byte
	if text != "" {
		want, _ = yaml.YAMLToJSON([]byte(text))
	}
	if string(o.Written) != string(want) || o.Name != "a" || (o.Namespace == "default") != k.Namespaced ||
		!strings.HasPrefix(o.Row.Key, k.Prefix) {
		l.Errorf("%s %s: %s/%s in %s is\n%s, want\n%s", k.Name, when, o.Namespace, o.Name, o.Row.Key, o.Written, want)
	}

	if all, at, err := k.List(l.ctx, "default"); err != nil || at < o.Row.Mod ||
		!reflect.DeepEqual(all, []state.Object{o}) {
		l.Errorf("%s %s: the list at %d is %+v, %v", k.Name, when, at, all, err)
	}

	return o
}

func (l *lab) expectNoKeys(when string) {
	l.Helper()
	for kv, err := range l.store.Range(l.ctx, raftstore.Range{}) {
		l.Fatalf("%s, %s is left; %v", when, kv.Key, err)
	}
}

func (l *lab) expectRefused(err error, path string) {
	l.Helper()
	if f, ok := errors.AsType[*clusterparts.FieldError](err); !ok || f.Path != path {
		l.Errorf("%v; want a FieldError at %q", err, path)
	}
}

const (
	selected = "selector: {matchLabels: {app: a}}, template: {metadata: {labels: {app: a}}, spec: {containers: [{name: c}]}}"
	jobSpec  = "template: {spec: {restartPolicy: Never, containers: [{name: c}]}}"
)

// kindSamples has, for each kind, its fields and a near miss to add to them at EXTRA.
type kindSamples = map[string]struct{ fields, nearMiss string }

func joinSamples(parts ...kindSamples) kindSamples {
	all := kindSamples{}
	for _, part := range parts {
		maps.Copy(all, part)
	}
	return all
}

var samples = joinSamples(routeSamples, kindSamples{
	"Deployment": {"spec: {EXTRA " + selected + "}", "replica"},
	"ReplicaSet": {"spec: {EXTRA " + selected + "}", "Replicas"},
	"ReplicationController": {
		"spec: {EXTRA template: {metadata: {labels: {app: a}}, spec: {containers: [{name: c}]}}}", "replica",
	},
	"StatefulSet": {"spec: {EXTRA " + selected + "}", "servicename"},
	"DaemonSet":   {"spec: {EXTRA " + selected + "}", "updateStrategi"},
	"Job":         {"spec: {EXTRA " + jobSpec + "}", "completion"},
	"CronJob":     {"spec: {EXTRA schedule: '@daily', jobTemplate: {spec: {" + jobSpec + "}}}", "suspends"},
	"HorizontalPodAutoscaler": {
		"spec: {EXTRA scaleTargetRef: {kind: Deployment, name: a}, maxReplicas: 2}", "minReplica",
	},
	"Pod": {"spec: {EXTRA containers: [{name: c}]}", "toleration"},
	"PersistentVolumeClaim": {
		"spec: {EXTRA accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}", "storageClasName",
	},
	"PersistentVolume": {
		"spec: {EXTRA accessModes: [ReadWriteOnce], capacity: {storage: 1Gi}, hostPath: {path: /a}}", "claimref",
	},
	"StorageClass":         {"EXTRA provisioner: a.example", "reclaimpolicy"},
	"PodDisruptionBudget":  {"spec: {EXTRA selector: {matchLabels: {app: a}}}", "minAvailabel"},
	"Service":              {"spec: {EXTRA ports: [{port: 80}]}", "selecter"},
	"EndpointSlice":        {"EXTRA addressType: IPv4, endpoints: [{addresses: [10.0.0.1]}]", "prots"},
	"Endpoints":            {"EXTRA subsets: [{addresses: [{ip: 10.0.0.1}]}]", "Subsets"},
	"PriorityClass":        {"EXTRA description: a", "values"},
	"LimitRange":           {"spec: {EXTRA}", "limit"},
	"ConfigMap":            {"EXTRA data: {a: b}", "binarydata"},
	"Secret":               {"EXTRA type: Opaque", "stringdata"},
	"ServiceAccount":       {"EXTRA automountServiceAccountToken: false", "secret"},
	"Role":                 {"EXTRA rules: [{verbs: [get]}]", "aggregationRules"},
	"ClusterRole":          {"EXTRA rules: [{verbs: [get]}]", "aggregationRules"},
	"RoleBinding":          {"EXTRA roleRef: {kind: Role, name: a}", "subject"},
	"ClusterRoleBinding":   {"EXTRA roleRef: {kind: ClusterRole, name: a}", "subject"},
	"Namespace":            {"spec: {EXTRA}", "finalizer"},
	"NetworkPolicy":        {"spec: {EXTRA podSelector: {}}", "ingres"},
	"ClusterNetworkPolicy": {"spec: {EXTRA tier: Admin, priority: 1, subject: {namespaces: {}}}", "egres"},
})

// sampleOf returns a manifest with one further field, if extra is not "", and the path of that.
func sampleOf(k state.Kind, extra string) (text, path string) {
	fields := samples[k.Name].fields
	path = extra
	if strings.HasPrefix(fields, "spec") {
		path = "spec." + extra
	}
	if extra != "" {
		extra += ": [9007199254740993],"
	}

	return fmt.Sprintf("{apiVersion: %s, kind: %s, metadata: {name: a, annotations: {by: me}}, %s}",
		k.APIVersion, k.Name, strings.Replace(fields, "EXTRA", extra, 1)), path
}

func TestEveryKindHasOneRuleForUnknownFields(t *testing.T) {
	onStoreAndClient(t, func(l *lab) {
		if len(l.Kinds()) != len(samples) {
			l.Fatalf("%d kinds have %d samples", len(l.Kinds()), len(samples))
		}

		for _, k := range l.Kinds() {
			text, path := sampleOf(k, samples[k.Name].nearMiss)
			_, _, err := l.Apply(l.ctx, []byte(text))
			l.expectRefused(err, path)

			text, path = sampleOf(k, "laterField")
			unread := []string{path}
			if strings.HasSuffix(k.Name, "Policy") {
				_, _, err := l.Apply(l.ctx, []byte(text))
				l.expectRefused(err, path)
				text, _ = sampleOf(k, "")
				unread = nil
			}

			l.expectNoKeys("after a refusal")

			rev, applied, err := l.Apply(l.ctx, []byte(text))
			if err != nil || !slices.Equal(applied[0].Unread, unread) {
				l.Fatalf("%s: %+v, %v", k.Name, applied, err)
			}

			if k.Name == "Secret" { // it keeps no unknown field, and leaves a key
				l.check(l.Secrets.Delete(l.ctx, "default/a"))
				l.check(l.store.Delete(l.ctx, schema.Keyring))
				continue
			}

			o := l.expectWritten(k, "as applied", text)
			for kv := range l.store.Range(l.ctx, raftstore.Range{}) {
				if kv.Mod != rev {
					l.Errorf("%s was written at %d, and not at %d", kv.Key, kv.Mod, rev)
				}
			}

			if !strings.HasPrefix(applied[0].Key, k.Name) && strings.Contains(string(o.Row.Value), "laterField") {
				l.Errorf("nodes have to read %s", o.Row.Value)
			}

			_, _, err = l.Delete(l.ctx, []byte(text))
			l.check(nil, err)
			l.expectNoKeys("after Delete")
			if _, err := k.Get(l.ctx, "", "a"); !errors.Is(err, raftstore.ErrNotFound) {
				l.Errorf("%s after Delete: %v", k.Name, err)
			}
		}
	})
}

func TestAServiceIsReadWithoutItsUnknownFields(t *testing.T) {
	onStoreAndClient(t, func(l *lab) {
		const text = `{apiVersion: v1, kind: Service, metadata: {name: a, later: 1},
  spec: {selector: {app: a}, selector.app: b, ports: [{port: %d, later: {}}]}}`
		got := l.apply(fmt.Sprintf(text, 80)).Unread

		row, err := l.Services.Get(l.ctx, "default/a")
		if s := row.Value; err != nil || s.Selector["app"] != "a" || s.Ports[0].Port != 80 || len(s.VIPs) != 1 ||
			!slices.Equal(got, []string{"metadata.later", "spec.ports[0].later", "spec.selector.app"}) {
			l.Errorf("%+v, %v; unread: %q", s, err, got)
		}

		_, _, err = l.Apply(l.ctx, fmt.Appendf(nil, text, 0))
		l.expectRefused(err, "spec.ports[0].port")
		if strings.Contains(err.Error(), "later") {
			l.Errorf("an unknown field is among the errors: %v", err)
		}
	})
}

func TestAnObjectIsNeverServedForAnotherRow(t *testing.T) {
	onStoreAndClient(t, func(l *lab) {
		k := l.kind("Service")
		text, _ := sampleOf(k, "laterField")
		l.apply(text)

		l.check(l.Services.Update(l.ctx, "default/a", func(s *clusterparts.Service) error {
			s.Ports[0].Port = 81
			return nil
		}))

		l.expectWritten(k, "after Update", "")
		l.apply(text)
		applied := l.expectWritten(k, "applied again", text).Row
		l.check(l.Services.Put(l.ctx, "default/a", clusterparts.Service{Ports: []clusterparts.ServicePort{{Port: 82}}}))
		l.expectWritten(k, "after Put", "")

		// An earlier release knows nothing of objects.
		l.apply(text)
		l.check(l.store.Put(l.ctx, applied.Key,
			[]byte(strings.Replace(string(applied.Value), `"port":80`, `"port":83`, 1))))
		l.expectWritten(k, "after a put to the store", "")
		l.apply(text)
		l.check(l.store.Delete(l.ctx, applied.Key))
		if all, _, err := k.List(l.ctx, ""); err != nil || all != nil {
			l.Errorf("without the row: %+v, %v", all, err)
		}

		l.check(l.store.Put(l.ctx, applied.Key, applied.Value))
		l.expectWritten(k, "for an equal row that is new", "")
		l.check(l.store.Put(l.ctx, schema.ObjectKey(applied.Key), []byte("damaged")))
		l.expectWritten(k, "when damaged", "")

		l.apply(text)
		l.check(l.Services.Delete(l.ctx, "default/a"))
		l.expectNoKeys("after a deletion from Go")
	})
}

func TestObjectsOfPodsAndClaimsLastAsLongAsTheirRows(t *testing.T) {
	onStoreAndClient(t, func(l *lab) {
		pods, claims := l.kind("Pod"), l.kind("PersistentVolumeClaim")
		pod, _ := sampleOf(pods, "laterField")
		pod = strings.Replace(pod, "containers:",
			"volumes: [{name: v, persistentVolumeClaim: {claimName: a}}], containers:", 1)
		claim, _ := sampleOf(claims, "laterField")
		l.apply(pod + "\n---\n" + claim)
		l.check(l.Pods.Bind(l.ctx, scheduler.Placement{Pod: scheduler.ParseRef("default/a"), Node: "n1"}))
		running := l.expectWritten(pods, "with a node", pod).Row
		l.expectWritten(claims, "with a node", claim)

		l.check(l.store.Delete(l.ctx, schema.ObjectKey(running.Key))) // as a release has stored it
		for _, text := range []string{pod, pod, strings.Replace(pod, "laterField", "otherField", 1)} {
			l.apply(text)
			if !reflect.DeepEqual(l.expectWritten(pods, "applied again", text).Row, running) {
				l.Errorf("the row of the pod was changed by %s", text)
			}
		}

		pod = strings.Replace(pod, "{name: c}", "{name: c, image: other}", 1)
		l.apply(pod)

		row, err := l.Pods.Get(l.ctx, "default/a")
		if err != nil || row.Value.Status.Stop != workload.Move {
			l.Errorf("with another image: %+v, %v", row.Value, err)
		}

		_, _, err = l.Delete(l.ctx, []byte(pod+"\n---\n"+claim))
		l.check(nil, err)
		l.expectWritten(pods, "while it stops", pod)
		l.expectWritten(claims, "while it has data", claim)
		l.check(l.Pods.Release(l.ctx, &row.Value, ""))
		l.check(l.Claims.Release(l.ctx, "default/a", "n1"))
		l.expectNoKeys("after the node has released them")
	})
}

// This is the stored form. If it stops reading back, so does every object that a cluster has.
func TestStoredObjectsStayReadable(t *testing.T) {
	onStoreAndClient(t, func(l *lab) {
		l.check(l.store.Put(l.ctx, "/cluster/claims/default/a",
			[]byte(`{"namespace":"default","name":"a","size":9007199254740993,"status":{"node":"n"}}`)))
		l.check(l.store.Put(l.ctx, "/cluster/objects//cluster/claims/default/a",
			[]byte(`{"row":"5a9190a959f51c58d7c19e2dff5dd6ec","object":{"later":1}}`)))
		l.expectWritten(l.kind("PersistentVolumeClaim"), "as stored", "{later: 1}")
	})
}

func TestKindsWorkInATransactionOfTheCaller(t *testing.T) {
	onStoreAndClient(t, func(l *lab) {
		k := l.kind("Service")
		object := json.RawMessage(`{"metadata":{"name":"a"},"spec":{"later":1,"ports":[{"port":80}]}}`)
		errDryRun := errors.New("dry run")
		_, err := l.store.Update(l.ctx, func(tx *raftstore.Tx) error {
			unread, err := k.PutTx(tx, object)
			o, getErr := k.GetTx(tx, "default", "a")
			if err != nil || getErr != nil || len(unread) != 1 ||
				!strings.Contains(string(o.Written), `"kind":"Service"`) ||
				!strings.Contains(string(o.Row.Value), `"clusterIP":"127.96.`) {
				l.Errorf("%q, %v; %s in %s, %v", unread, err, o.Written, o.Row.Value, getErr)
			}

			if err := k.DeleteTx(tx, "", "a"); err != nil {
				return err
			}
			if _, err := k.GetTx(tx, "", "a"); !errors.Is(err, raftstore.ErrNotFound) {
				l.Errorf("after DeleteTx: %v", err)
			}

			_, err = l.kind("Job").PutTx(tx, o.Written)
			l.expectRefused(err, "kind")
			_, err = k.PutTx(tx, json.RawMessage(`[`))
			l.expectRefused(err, "")
			_, err = state.Kind{}.PutTx(tx, object)
			l.expectRefused(err, "")
			return errDryRun
		})

		if !errors.Is(err, errDryRun) {
			l.Error(err)
		}

		l.expectNoKeys("after a dry run")
		_, err = l.Kind("Lease")
		l.expectRefused(err, "kind")
	})
}

func TestWaitAndHistoryFollowTheLeadersWrites(t *testing.T) {
	onStoreAndClient(t, func(l *lab) {
		text, _ := sampleOf(l.kind("Deployment"), "")
		key := l.apply(text).Key

		row := l.expectWritten(l.kind("Deployment"), "as applied", text).Row
		go func() {
			time.Sleep(time.Second)
			status, _ := json.Marshal(workload.Status{
				Created:   row.Create,
				Observed:  row.Mod,
				State:     workload.Complete,
				Templates: []workload.TemplateStatus{{Hash: "h", Number: 3}},
			})

			// Wait notices a failure.
			_, _ = l.store.Put(l.ctx, workload.Prefix+"revisions/"+row.Key+"|h", []byte(`{"hash":"h"}`))
			_, _ = l.store.Put(l.ctx, workload.Prefix+"status/"+row.Key, status)
		}()

		ctx, cancel := context.WithTimeout(l.ctx, time.Minute)
		defer cancel()

		l.check(l.Manifests.Wait(ctx, key))
		if history, err := l.Manifests.History(ctx, key); err != nil || len(history) != 1 || history[0].Number != 3 {
			l.Errorf("%+v, %v", history, err)
		}
	})
}

func TestOneTransactionHolds1300Objects(t *testing.T) {
	scale.Gate(t)

	onStoreAndClient(t, func(l *lab) {
		var text strings.Builder
		for i := range 1300 {
			fmt.Fprintf(&text, `{"apiVersion":"v1","kind":"Namespace","metadata":{"name":"n%d"}}`+"\n---\n", i)
		}
		l.apply(text.String())
		all, _, err := l.kind("Namespace").List(l.ctx, "")
		if err != nil || len(all) != 1300 || all[1299].Written == nil {
			l.Errorf("%d objects, %v", len(all), err)
		}
	})
}

func TestTablesWithoutANetworkAskTheStore(t *testing.T) {
	onStoreAndClient(t, func(l *lab) {
		l.Tables = state.NewTables(state.Config{Store: l.store})
		service, _ := sampleOf(l.kind("Service"), "")
		policy, _ := sampleOf(l.kind("NetworkPolicy"), "")

		agree := func(settings schema.Agreed) {
			settings.Version, settings.Mode = schema.Version, string(state.SharedAddress)
			l.check(l.store.Update(l.ctx, settings.PutTx))
		}

		_, _, err := l.Apply(l.ctx, []byte(policy))
		l.expectRefused(err, "Mode")
		agree(schema.Agreed{})
		_, _, err = l.Apply(l.ctx, []byte(service))
		l.expectRefused(err, "Services")

		_, _, err = l.Apply(l.ctx, []byte(policy))
		if err == nil || !strings.Contains(err.Error(), "cannot be enforced") {
			l.Errorf("a policy: %v", err)
		}

		ranges := netip.MustParsePrefix("10.7.0.0/24")
		agree(schema.Agreed{Services: []netip.Prefix{ranges}})
		l.apply(service)
		if row, err := l.Services.Get(l.ctx, "default/a"); err != nil || !ranges.Contains(row.Value.VIPs[0]) {
			l.Errorf("%v, %v", row.Value.VIPs, err)
		}
	})
}

func FuzzApply(f *testing.F) {
	unconnected := state.NewTables(state.Config{Store: &client.Client{}})
	for _, k := range unconnected.Kinds() {
		text, _ := sampleOf(k, "laterField")
		data, _ := yaml.YAMLToJSON([]byte(text))
		f.Add(data)
	}

	f.Fuzz(func(t *testing.T, data []byte) {
		synctest.Test(t, func(t *testing.T) {
			tables := state.NewTables(state.Config{
				Store:   raftstoretest.New(t, 1).Leader(),
				Network: state.PodNetwork{Mode: state.Loopback},
			})
			_, applied, _ := tables.Apply(t.Context(), data) // none with an error
			for _, o := range applied {
				k, _ := tables.Kind(o.Kind)
				all, _, err := k.List(t.Context(), "")
				if !o.Skipped && (err != nil || len(all) == 0 || all[0].Written == nil) {
					t.Errorf("%s was applied, but reads back as %+v, %v", o.Key, all, err)
				}
			}
		})
	})
}

func TestDeleteTakesNoObjectForAnother(t *testing.T) {
	onStoreAndClient(t, func(l *lab) {
		l.apply(`{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {ports: [{port: 80}]}}`)
		for path, text := range map[string]string{
			"metadata.namspace": `{apiVersion: v1, kind: Service, metadata: {name: web, namspace: prod}}`,
			"apiVersion":        `{apiVersion: serving.knative.dev/v1, kind: Service, metadata: {name: web}}`,
		} {
			_, _, err := l.Delete(l.ctx, []byte(text))
			if field, ok := errors.AsType[*clusterparts.FieldError](err); !ok || field.Path != path {
				l.Errorf("%s: Delete returns %v", path, err)
			}
			l.check(l.Services.Get(l.ctx, "default/web"))
		}
	})
}
