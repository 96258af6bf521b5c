package workload

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
	"github.com/clusterparts/clusterparts/scheduler"
)

// unreadManifest has what commit d18717c did not understand.
func unreadManifest(kind, spec, image string) string {
	return strings.Replace(manifestWithSlips(kind, spec, image), "serviceAcountName", "serviceAccountName", 1)
}

// manifestWithSlips also has a slip that it could not see.
func manifestWithSlips(kind, spec, image string) string {
	text := manifestText(kind, spec, `initContainers: [{name: setup, image: setup}], securityContext: {fsGroup: 7}, serviceAcountName: a,
  volumes: [{name: tmp, emptyDir: {}}, {name: conf, configMap: {name: conf, defaultMode: 420, optional: false}}]`,
		"image: "+image+`, args: [serve], envFrom: [{secretRef: {name: s}}], volumeMounts: [{name: tmp, mountPath: /tmp}], volumeMount: [a],
  env: [{name: A, value: a}, {name: KEY, valueFrom: {configMapKeyRef: {name: conf, key: k}}}], readinessProbe: {grpc: {port: 81}}`)
	return strings.Replace(text, "{grpc: {port: 81}}}",
		"{grpc: {port: 81}}}, {name: proxy, image: proxy, ports: [{containerPort: 9}]}", 1)
}

// If a value here changes, an upgrade replaces pods or refuses stored rows. Mend the code, never the value.
func TestTemplateHashesNeverChange(t *testing.T) {
	// These change when a new field, here or in a type of another package, is not left out of the JSON while it is
	// empty.
	for want, set := range map[string]Set{"78c4918680": {}, "a02101ad09": {Pod: fullTemplate()}} {
		if got := set.templateHash(); got != want || set.Validate() != nil {
			t.Errorf("%s, want %s; %v", got, want, set.Validate())
		}
	}

	// The first hash is the name that commit d18717c gives to the template.
	for want, text := range map[string]string{
		"eb5a3238b1 762d405ef0862159": richManifest,
		"b631742c5a fa7808a4d670bf08": exportedJob,
		"5c65ddedca f7f2f8febe5b7c3f": manifestWithSlips("Deployment", "", "web:1"),
		"dc04933a20 9f7e1c16095c8b6c": manifestWithSlips("StatefulSet", "serviceName: db, "+claimTemplateText, "web:1"),
		"770dab4dbc 9e03cc589c28ab3d": manifestWithSlips("DaemonSet", "", "web:2"),
		"a47ea9cd02 e0403ef48268e0b8": manifestWithSlips("Job", "", "web:1"),
		"cb44096813 f6935a2aafff78fb": manifestWithSlips("CronJob", "", "web:1"),
	} {
		s := convertText(t, text)
		first, _ := readAsReleased(yamlToJSON(t, text))
		if got := first.templateHash() + " " + s.writtenHash(); got != want {
			t.Errorf("%s, want %s", got, want)
		}
	}

	if got := shortHash(encodeTree([]any{templateDefaults, sharedPaths}), 10); got != "0f4c53a373" {
		t.Errorf("the canonical form has changed: its hash is %s", got)
	}
}

type readFunc = func(json.RawMessage) (Set, error)

// readAsReleased is like commit d18717c, which knows a template only by its content.
func readAsReleased(data json.RawMessage) (Set, error) {
	s, err := readSet(data, false)
	s.Pod, s.converted = keepFirstReading(s.Pod), nil
	return s, err
}

// learnMore fills in a field that the reader never sets, and adds to one that it does.
func learnMore(p *Pod) {
	p.Data, p.Env = json.RawMessage(`{"volumes":["tmp","conf"],"containers":["proxy"]}`), withEntry(p.Env, "KEY",
		"from conf")
}

// readMore stands for a later version of the reader. With revise, it also reads a field in another way.
func readMore(revise bool) readFunc {
	return func(data json.RawMessage) (Set, error) {
		s, err := FromManifest(data)
		var asRead Pod
		if err != nil || json.Unmarshal(s.converted.pod, &asRead) != nil {
			return s, err
		}

		for _, p := range []*Pod{&s.Pod, &asRead} {
			learnMore(p)
			if revise {
				p.Readiness = &Probe{Command: []string{"grpc-probe"}}
			}
		}

		s.converted.pod = encodeTree(asRead)
		return s, nil
	}
}

// editAfter is an application's Owner.Set.
func editAfter(read readFunc, name, value string) readFunc {
	return func(data json.RawMessage) (Set, error) {
		s, err := read(data)
		s.Pod.Env = withEntry(s.Pod.Env, name, value)
		return s, err
	}
}

// upgradeLab is a store whose leader can be given another reader. It plays the scheduler and the nodes.
type upgradeLab struct {
	*testing.T
	Tables
	store    *raftstore.Store
	prefix   string
	rows     *Table[json.RawMessage] // as the leader has them
	stepDown func()
}

func inUpgradeLab(t *testing.T, name, prefix string, test func(*upgradeLab)) {
	t.Run(name, func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			store := raftstoretest.New(t, 1).Leader()
			l := &upgradeLab{T: t, Tables: NewTables(store, nil), store: store, prefix: prefix, stepDown: func() {}}
			defer func() { l.stepDown() }()
			test(l)
		})
	})
}

func (l *upgradeLab) check(_ any, err error) {
	l.Helper()
	if err != nil {
		l.Fatal(err)
	}
}

func (l *upgradeLab) leadWith(read readFunc) {
	l.startLeading(read)
	l.settle()
}

func (l *upgradeLab) startLeading(read readFunc) {
	l.stepDown()
	manifests, owner := manifestOwner(), manifestOwner()

	owner.Prefix, owner.Set = l.prefix, read
	cfg := Config{
		Store: l.store,
		Nodes: clusterparts.Of(scheduler.Node.Key, scheduler.Node{Name: "n1"}, scheduler.Node{Name: "n2"}),
	}
	if l.prefix == manifestPrefix {
		manifests = owner
	} else {
		cfg.Controllers = []Controller{owner}
	}

	ctx, cancel := context.WithCancel(l.Context())
	var err error
	cfg.PodCache, err = l.Pods.OpenCache(ctx)
	l.check(nil, err)

	done := make(chan struct{})
	go func() {
		defer close(done)
		defer cfg.PodCache.Close()
		_ = l.store.Lead(ctx, "/leader", nil, func(ctx context.Context, held *raftstore.Held) error {
			cfg.Held = held
			return runControllers(ctx, cfg, manifests)
		})
	}()

	l.rows, l.stepDown = owner.Table(l.store), func() { cancel(); <-done }
}

// settle starts and stops pods until nothing is left to do, and returns them.
func (l *upgradeLab) settle() (pods []Pod) {
	for busy := true; busy; {
		time.Sleep(time.Second)
		busy, pods = false, nil
		for row, err := range l.Pods.All(l.Context()) {
			l.check(nil, err)
			p := row.Value
			pods = append(pods, p)

			switch {
			case p.Status.Stop != "":
				l.check(l.Pods.Release(l.Context(), &p, ""))
			case p.Status.Node == "":
				l.check(l.Pods.Bind(l.Context(), scheduler.Placement{Pod: scheduler.ParseRef(row.Key), Node: "n1"}))
			case !p.Status.Ready:
				l.check(l.Pods.Report(l.Context(), &p, func(s *PodStatus) {
					s.Phase, s.Ready, s.ReadySince = Running, true, time.Now()
				}))
			default:
				continue
			}

			busy = true
		}
	}

	return pods
}

func (l *upgradeLab) put(kind, spec, image string) []Pod {
	l.Helper()
	l.check(l.rows.Put(l.Context(), kind+"/default/web", yamlToJSON(l, unreadManifest(kind, spec, image))))
	return l.settle()
}

func (l *upgradeLab) expectKept(after string, want []Pod) {
	l.Helper()
	if len(want) == 0 {
		l.Fatal("there are no pods")
	}
	expectSameJSON(l.T, "the pods after "+after, l.settle(), want)
}

func (l *upgradeLab) expectReplaced(after string, old []Pod) []Pod {
	l.Helper()
	pods := l.settle()
	for _, p := range pods {
		if len(pods) != len(old) || p.Origin.Template == old[0].Origin.Template {
			l.Fatalf("after %s, %d pods, of which %s has the template from before", after, len(pods), p.Name)
		}
	}
	return pods
}

func TestAReaderThatUnderstandsMoreReplacesNoPod(t *testing.T) {
	scale.Gate(t)

	for kind, spec := range map[string]string{
		"Deployment":  "replicas: 2",
		"StatefulSet": "replicas: 2, serviceName: db",
		"DaemonSet":   "",
		"Job":         "parallelism: 2",
	} {
		for name, first := range map[string]readFunc{"released": readAsReleased, "present": FromManifest} {
			test := func(l *upgradeLab, earlier, present, later readFunc) {
				key := kind + "/default/web"
				l.leadWith(earlier)
				oldest := l.put(kind, spec, "web:1")

				image, pods := "web:1", oldest
				if kind != "Job" {
					image, pods = "web:2", l.put(kind, spec, "web:2")
				}

				for i, read := range []readFunc{later, earlier, present, later} {
					// Leaders of a cluster that is being upgraded.
					l.leadWith(read)
					l.expectKept(fmt.Sprint("leader ", i), pods)
					l.put(kind, spec, image)
					l.expectKept(fmt.Sprint("the same manifest under leader ", i), pods)
				}

				l.check(l.Pods.Delete(l.Context(), pods[0].Key()))
				time.Sleep(10 * time.Second) // a Job backs off
				mixed := l.settle()

				fuller := slices.DeleteFunc(slices.Clone(mixed), func(p Pod) bool { return p.Data == nil })
				if len(mixed) != 2 || len(fuller) != 1 || fuller[0].Origin.Template != pods[0].Origin.Template {
					l.Fatalf("after one pod was deleted: %+v", mixed)
				}
				if kind == "Job" {
					return
				}

				l.check(l.rows.Rollback(l.Context(), key, 0))
				pods = l.expectReplaced("a rollback", mixed)
				if p := pods[0]; p.Origin.Template != oldest[0].Origin.Template || p.Image != "web:1" || p.Data == nil {
					l.Errorf("rolled back to %+v", p)
				}

				l.put(kind, spec, "web:1, tty: true")
				pods = l.expectReplaced("a change of an unread field", pods)
				l.leadWith(present)
				l.expectKept("a return to the present reader", pods)
			}

			inUpgradeLab(t, kind+"/"+name+"/manifests", manifestPrefix, func(l *upgradeLab) {
				test(l, first, FromManifest, readMore(true))
			})

			inUpgradeLab(t, kind+"/"+name+"/own rows", "/apps/", func(l *upgradeLab) {
				test(l, editAfter(first, "B", "b"), editAfter(FromManifest, "B", "b"),
					editAfter(readMore(false), "B", "b"))
			})
		}
	}
}

func TestWhatAnOwnerChangesAfterReadingReplacesPods(t *testing.T) {
	scale.Gate(t)

	for name, first := range map[string]readFunc{"released": readAsReleased, "present": FromManifest} {
		for change, next := range map[string]readFunc{
			"changed": editAfter(readMore(false), "B", "c"), "removed": readMore(false),
			"added": editAfter(editAfter(readMore(false), "B", "b"), "C", "c"),
		} {
			inUpgradeLab(t, name+"/"+change, "/apps/", func(l *upgradeLab) {
				l.leadWith(editAfter(first, "B", "b"))
				pods := l.put("Deployment", "", "web:1")
				l.leadWith(next)
				l.expectReplaced("a change of Owner.Set", pods)
			})
		}

		inUpgradeLab(t, name+"/service", manifestPrefix, func(l *upgradeLab) {
			l.leadWith(first)
			pods := l.put("StatefulSet", "serviceName: db", "web:1")
			l.stepDown()
			l.put("StatefulSet", "", "web:1")
			l.leadWith(readMore(true))
			l.expectReplaced("a change of serviceName", pods)
		})
	}
}

func TestPodsOfAnEarlierTemplateGetTheFullerReading(t *testing.T) {
	inUpgradeLab(t, "partition", manifestPrefix, func(l *upgradeLab) {
		l.leadWith(readAsReleased)
		l.put("StatefulSet", "replicas: 2", "web:1")
		pods := l.put("StatefulSet", "replicas: 2, updateStrategy: {rollingUpdate: {partition: 1}}", "web:2")
		l.leadWith(readMore(true))
		l.expectKept("the upgrade", pods)
		l.check(l.Pods.Delete(l.Context(), "default/web-0"))
		if p := l.settle()[0]; p.Origin != pods[0].Origin || p.Image != "web:1" || p.Data == nil {
			l.Errorf("it has come back as %+v", p)
		}
	})

	inUpgradeLab(t, "cron job", manifestPrefix, func(l *upgradeLab) {
		l.leadWith(readAsReleased)
		text := strings.Replace(unreadManifest("CronJob", "", "web:1"), "@daily", "@every 30s", 1)
		l.check(l.rows.Put(l.Context(), "CronJob/default/web", yamlToJSON(l, text)))
		time.Sleep(30 * time.Second)
		pods := l.settle()
		l.leadWith(readMore(true))
		l.expectKept("the upgrade", pods)
		time.Sleep(30 * time.Second)
		history, err := l.rows.History(l.Context(), "CronJob/default/web")

		pods = l.settle()
		if err != nil || len(history) != 1 || len(pods) != 2 || pods[0].Data != nil || pods[1].Data == nil {
			l.Errorf("%d revisions, %v; the pods of two jobs: %+v", len(history), err, pods)
		}
	})
}

func TestTheSamePodManifestReplacesNoPod(t *testing.T) {
	text := func(label, container string) json.RawMessage {
		return yamlToJSON(t, fmt.Sprintf(`{apiVersion: v1, kind: Pod, metadata: {name: p, labels: {a: %s}},
  spec: {volumes: [{name: tmp, emptyDir: {}}], containers: [{name: c, %s}, {name: proxy}]}}`, label, container))
	}

	first := text("a", "image: web")
	for name, c := range map[string]struct {
		previous json.RawMessage
		learn    func(*Pod)
	}{
		"with its manifest": {first, learnMore},
		"released":          {nil, func(p *Pod) { p.Data = json.RawMessage(`{"volumes":["tmp"]}`) }},
	} {
		inUpgradeLab(t, name, "", func(l *upgradeLab) {
			readMore := func(data json.RawMessage) (Pod, []string, error) {
				p, unread, err := PodFromManifest(data)
				c.learn(&p)
				return p, unread, err
			}

			put := func(data json.RawMessage) Pod {
				l.check(l.store.Update(l.Context(), func(tx *raftstore.Tx) error {
					return l.Pods.putManifestTx(tx, data, c.previous, readMore)
				}))
				return l.settle()[0]
			}

			read, err := readPodManifest(first, c.previous != nil)
			l.check(nil, err)

			stored := read.pod
			if c.previous == nil {
				stored = keepFirstReading(stored)
			}

			l.check(l.Pods.Put(l.Context(), stored.Key(), stored))
			pods := l.settle()
			put(first)
			l.expectKept("the same manifest", pods)

			p := put(text("b", "image: web"))
			if p.Labels["a"] != "b" || p.Status.Placement != pods[0].Status.Placement {
				l.Errorf("with another label: %+v", p)
			}

			if p := put(text("b", "image: web, env: [{name: B, value: b}]")); p.Data == nil ||
				p.Status.Placement == pods[0].Status.Placement {
				l.Errorf("with a further variable: %+v", p)
			}
		})
	}
}

func TestNearMissesAreRefusedUnlessTheyAreStored(t *testing.T) {
	for path, pod := range map[string]string{
		"nodeSelecter": "nodeSelecter: {a: b}", "tolerations[0].efect": "tolerations: [{key: a, efect: NoSchedule}]",
		"volumes[0].persistentVolumeClam": "volumes: [{name: a, persistentVolumeClam: {claimName: a}}]",
	} {
		inUpgradeLab(t, path, manifestPrefix, func(l *upgradeLab) {
			const key = "Deployment/default/web"
			_, _, err := PodFromManifest(yamlToJSON(l,
				"{apiVersion: v1, kind: Pod, metadata: {name: p}, spec: {containers: [{name: c}], "+pod+"}}"))
			if f, ok := errors.AsType[*clusterparts.FieldError](err); !ok || f.Path != "spec."+path {
				l.Errorf("in a pod: %v", err)
			}

			l.leadWith(FromManifest)
			data := yamlToJSON(l, manifestText("Deployment", "", pod, ""))

			_, err = l.rows.Put(l.Context(), key, data)
			if f, ok := errors.AsType[*clusterparts.FieldError](err); !ok || f.Path != "spec.template.spec."+path {
				l.Errorf("in a set: %v", err)
			}

			l.check(l.store.Put(l.Context(), manifestPrefix+key, data)) // as a release has accepted it
			l.check(l.rows.Put(l.Context(), key, yamlToJSON(l, manifestText("Deployment", "replicas: 2", pod, ""))))
			if pods := l.settle(); len(pods) != 2 {
				l.Errorf("the stored row has %d pods", len(pods))
			}
		})
	}
}

func TestObjectsOfDeletedKeysAreCollected(t *testing.T) {
	inUpgradeLab(t, "bare store", manifestPrefix, func(l *upgradeLab) {
		for _, key := range []string{
			"/a/kept",
			"/a/deleted",
			schema.ObjectKey("/a/kept"),
			schema.ObjectKey("/a/deleted"),
			schema.ObjectKey("/a/deleted before"),
		} {
			l.check(l.store.Put(l.Context(), key, []byte("{}")))
		}

		l.leadWith(FromManifest)
		l.check(l.store.Delete(l.Context(), "/a/deleted"))
		l.settle()

		var left []string
		for kv, err := range l.store.Range(l.Context(), raftstore.Range{Prefix: schema.Objects}) {
			l.check(nil, err)
			left = append(left, kv.Key)
		}

		expectSameJSON(l.T, "the objects", left, []string{schema.ObjectKey("/a/kept")})
	})
}

func TestAStoredRowWithFaultsThatWereNotReadRunsOn(t *testing.T) {
	inUpgradeLab(t, "", manifestPrefix, func(l *upgradeLab) {
		const key = "Deployment/default/web"
		faulty := func(spec string) json.RawMessage {
			return yamlToJSON(l, manifestText("Deployment", spec, "",
				"image: web, volumeMounts: [{name: missing, mountPath: /a}]"))
		}

		l.leadWith(readAsReleased)
		l.check(l.rows.Put(l.Context(), key, faulty("")))
		pods := l.settle()
		l.leadWith(FromManifest)
		l.expectKept("the upgrade", pods)
		l.check(l.rows.Put(l.Context(), key, faulty("replicas: 2")))

		pods = l.settle()
		if len(pods) != 2 {
			l.Errorf("it was scaled to %d", len(pods))
		}

		l.check(l.rows.Delete(l.Context(), key))
		_, err := l.rows.Put(l.Context(), key, faulty(""))
		if !slices.Equal(listFaultPaths(err), []string{"spec.template.spec.containers[0].volumeMounts[0].name"}) {
			l.Errorf("as a new row: %v", err)
		}
	})
}

// readFirstOnly is like the releases that read guards, but no further containers.
func readFirstOnly(data json.RawMessage) (Set, error) {
	s, err := readSet(data, false)
	s.Pod.Container, s.converted = "", nil
	return s, err
}

func TestPutRestoresWhatAnEarlierProgramTookOut(t *testing.T) {
	inUpgradeLab(t, "", manifestPrefix, func(l *upgradeLab) {
		data := yamlToJSON(l, manifestText("Deployment", "", "", "securityContext: {runAsNonRoot: true}"))
		earlier, _ := readFirstOnly(data)
		earlier.Pod.Security = Security{}
		l.check(l.Sets.Put(l.Context(), "default/web", earlier))
		s, _ := FromManifest(data)
		l.check(l.Sets.Put(l.Context(), "default/web", s))
		if row, err := l.Sets.Get(l.Context(), "default/web"); err != nil || !row.Value.Pod.Security.NonRoot {
			l.Errorf("%+v, %v", row.Value.Pod.Security, err)
		}
	})
}

func TestTheNameOfItsContainerMovesNoPod(t *testing.T) {
	inUpgradeLab(t, "", manifestPrefix, func(l *upgradeLab) {
		l.check(l.Pods.Put(l.Context(), "default/p", Pod{Image: "a"}))
		pods := l.settle()
		l.check(l.Pods.Put(l.Context(), "default/p", Pod{Image: "a", Container: "c"}))
		l.expectKept("the same manifest", pods)
	})
}

func TestTheSameManifestPutAsASetReplacesNoPod(t *testing.T) {
	for _, kind := range []string{"Deployment", "Job"} {
		inUpgradeLab(t, kind, manifestPrefix, func(l *upgradeLab) {
			put := func(read readFunc) []Pod {
				s, err := read(yamlToJSON(l, unreadManifest(kind, "", "web:1")))
				l.check(nil, err)
				l.check(l.Sets.Put(l.Context(), "default/web", s))
				return l.settle()
			}

			l.leadWith(FromManifest)
			pods := put(editAfter(readFirstOnly, "B", "b"))
			put(editAfter(FromManifest, "B", "b"))
			l.expectKept("the same manifest", pods)

			if kind != "Job" {
				put(editAfter(FromManifest, "B", "c"))
				l.expectReplaced("another edit", pods)
			}
		})
	}
}
