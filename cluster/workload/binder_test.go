package workload

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/scheduler"
)

// storageWorld plays the users, the scheduler, the nodes and the drivers around the binder. Many of its moves are
// refused.
type storageWorld struct {
	*upgradeLab
	random *rand.Rand
}

func (w storageWorld) pick(choices ...string) string { return choices[w.random.IntN(len(choices))] }

func (w storageWorld) move() {
	ctx, node, claim, pod := w.Context(), w.pick("n1", "n2"), w.pick("a", "b", "c"), "default/"+w.pick("p", "q", "r")
	names := []string{"static", "spare"}
	for row := range w.PersistentVolumes.All(ctx) {
		names = append(names, row.Key, row.Key)
	}

	name, size, class := w.pick(names...), w.random.Int64N(3)+1, w.pick("late", "now", "kept", "manual")
	modes := []AccessModes{0, 0, ReadWriteMany}[w.random.IntN(3)]
	report := func(change func(*PersistentVolume)) {
		w.PersistentVolumes.Report(ctx, name, func(v *PersistentVolume) error { change(v); return nil })
	}

	switch w.random.IntN(16) {
	case 0, 1:
		w.Claims.Put(ctx, "default/"+claim, Claim{
			Class:  class,
			Size:   size,
			Modes:  modes,
			Volume: w.pick("", "", "", name),
		})
	case 2:
		w.Claims.Delete(ctx, "default/"+claim)
	case 3:
		w.PersistentVolumes.Put(ctx, w.pick("static", "spare"), PersistentVolume{
			Class:           class,
			Size:            size,
			Modes:           modes,
			Driver:          "disks",
			Handle:          w.pick("x", "y"),
			DeleteWithClaim: w.random.IntN(2) == 0,
		})
	case 4:
		w.PersistentVolumes.Update(ctx, name, func(v *PersistentVolume) error {
			v.Claim = w.pick("", "default/"+claim)
			return nil
		})
	case 5:
		if w.random.IntN(3) == 0 {
			w.PersistentVolumes.Delete(ctx, name)
		}
	case 6, 7, 8:
		w.Pods.Put(ctx, pod, Pod{Claims: []string{claim}}, raftstore.IfAbsent())
		w.Pods.Bind(ctx, scheduler.Placement{Pod: scheduler.ParseRef(pod), Node: node})
	case 9:
		w.Pods.Delete(ctx, pod)
		if row, err := w.Pods.Get(ctx, pod); err == nil {
			w.Pods.Release(ctx, &row.Value, "")
		}
	case 10, 11:
		w.PersistentVolumes.Attach(ctx, name, node, "id-"+node)
	case 12:
		report(func(v *PersistentVolume) {
			if a := v.Status.Attachment(node); a != nil {
				a.InUse = false
			}
		})
	case 13, 14:
		w.driveVolume(name)
	case 15:
		if w.random.IntN(4) == 0 {
			w.stepDown() // with work left undone
			w.Claims.Delete(ctx, "default/"+claim)
			w.startLeading(FromManifest)
		}
	}
}

// driveVolume does all that a CSI controller would, for a driver that cannot take a volume from a node.
func (w storageWorld) driveVolume(name string) {
	isDeleted := false
	w.PersistentVolumes.Report(w.Context(), name, func(v *PersistentVolume) error {
		s := &v.Status
		if v.Handle == "" {
			v.Handle, v.Node = name, ""
		}

		s.Size, s.Attachments = v.Size, slices.DeleteFunc(s.Attachments, func(a VolumeAttachment) bool {
			return a.Detaching
		})

		for i, a := range s.Attachments {
			s.Attachments[i].Attached, s.Attachments[i].Revocable = a.NodeID != "", false
		}

		isDeleted = s.Phase == VolumeDeleting && len(s.Attachments) == 0
		return nil
	})

	if isDeleted {
		w.check(w.PersistentVolumes.Release(w.Context(), name))
	}
}

type storageState struct {
	claims  map[string]Claim
	volumes map[string]PersistentVolume
	pods    []Pod
}

func (w storageWorld) readState() (s storageState) {
	w.check(w.store.Update(w.Context(), func(tx *raftstore.Tx) error {
		s = storageState{map[string]Claim{}, map[string]PersistentVolume{}, readAllTx[Pod](tx, podPrefix)}
		for _, c := range readAllTx[Claim](tx, claimPrefix) {
			s.claims[c.Key()] = c
		}
		for _, v := range readAllTx[PersistentVolume](tx, volumePrefix) {
			s.volumes[v.Name] = v
		}
		return nil
	}))

	return s
}

// findFault returns "" if the state is sound.
func (s storageState) findFault() string {
	handles := map[string]bool{}
	for name, v := range s.volumes {
		switch st := v.Status; {
		case st.Phase == VolumeBound && s.claims[st.Claim].Status.Volume != name:
			return name + " is bound to a claim that lacks it"
		case st.Phase == VolumeDeleting && !v.DeleteWithClaim:
			return name + " is deleted against its policy"
		case v.IsExclusive() && len(st.Attachments) > 1:
			return name + " is attached twice"
		case slices.ContainsFunc(st.Attachments, func(a VolumeAttachment) bool { return a.Detaching && a.InUse }):
			return name + " is taken from a live node that has it mounted"
		case v.Handle != "" && handles[v.Handle]:
			return name + " shares its storage"
		}

		handles[v.Handle] = true
	}

	for key, c := range s.claims {
		v := s.volumes[c.Status.Volume]
		if c.Status.Volume != "" &&
			(v.Status.Phase != VolumeBound || v.Status.Claim != key || v.Size < c.Size || v.Status.Modes != c.Modes) {
			return key + " has a volume that is not its own, or does not fit"
		}
	}

	for _, p := range s.pods {
		c, exists := s.claims[claimKeysOf(&p)[0]]
		if p.Status.Node != "" && (!exists || c.isUnbound()) {
			return p.Name + " is placed without its storage"
		}
	}

	return ""
}

func TestStorageStaysSoundWhateverIsDone(t *testing.T) {
	scale.Gate(t)

	for seed := range scale.Seeds(t, scale.ForRace(100, 20)) {
		inUpgradeLab(t, fmt.Sprint(seed), manifestPrefix, func(l *upgradeLab) {
			w, ctx := storageWorld{l, rand.New(rand.NewPCG(seed, 0))}, l.Context()
			for _, node := range []string{"n1", "n2"} {
				l.check(l.store.Put(ctx, schema.Nodes+node,
					fmt.Appendf(nil, `{"labels":{%q:"true"},"status":{"state":"Up"}}`, LabelCSIDriver+"disks")))
			}

			for name, class := range map[string]StorageClass{
				"late": {},
				"now":  {Immediate: true},
				"kept": {Retain: true},
			} {
				class.Provisioner, class.Expandable = "disks", true
				l.check(l.StorageClasses.Put(ctx, name, class))
			}

			w.startLeading(FromManifest)
			for step := range 300 {
				w.move()
				if w.random.IntN(3) == 0 {
					time.Sleep(100 * time.Millisecond)
				}
				if state := w.readState(); state.findFault() != "" {
					l.Fatalf("step %d: %s\n%+v", step, state.findFault(), state)
				}
			}

			// Without pods and claims nothing stays attached or half deleted.
			for _, p := range w.readState().pods {
				l.check(l.Pods.Delete(ctx, p.Key()))
				l.Pods.Release(ctx, &p, "")
			}

			for range 3 {
				state := w.readState()
				for key, c := range state.claims {
					l.check(l.Claims.Delete(ctx, key))
					l.check(l.Claims.Release(ctx, key, c.Status.Node))
				}

				for name := range state.volumes {
					l.PersistentVolumes.Report(ctx, name, func(v *PersistentVolume) error {
						for i := range v.Status.Attachments {
							v.Status.Attachments[i].InUse = false
						}
						return nil
					})
					w.driveVolume(name)
				}

				time.Sleep(time.Minute)
			}

			state := w.readState()
			for _, v := range state.volumes {
				s := v.Status
				if len(s.Attachments) > 0 || s.Removed || s.Phase != VolumeAvailable && s.Phase != VolumeReleased {
					l.Errorf("in the end there is %+v", v)
				}
			}

			if len(state.claims) > 0 {
				l.Errorf("in the end there are %+v", state.claims)
			}
		})
	}
}

func TestVolumeStaysBoundToAClaimThatCannotBeRead(t *testing.T) {
	inUpgradeLab(t, "", manifestPrefix, func(l *upgradeLab) {
		l.leadWith(FromManifest)
		l.check(l.PersistentVolumes.Put(l.Context(), "v", PersistentVolume{Size: 1, Path: "/v"}))
		l.check(l.Claims.Put(l.Context(), "default/a", Claim{Class: NoClass}))
		l.settle()
		l.check(l.store.Put(l.Context(), claimPrefix+"default/a",
			[]byte(`{"modes":"OfALaterVersion","status":{"volume":"v"}}`)))
		l.leadWith(FromManifest)
		if row, _ := l.PersistentVolumes.Get(l.Context(), "v"); row.Value.Status.Phase != VolumeBound {
			l.Errorf("the volume is %s", row.Value.Status.Phase)
		}
	})
}

func TestPodThatIsQuickerThanTheBinderGetsNoDirectoryInPlaceOfAVolume(t *testing.T) {
	inUpgradeLab(t, "", manifestPrefix, func(l *upgradeLab) {
		l.check(l.PersistentVolumes.Put(l.Context(), "v", PersistentVolume{Size: 1, Path: "/v", Node: "n2"}))
		l.check(l.Claims.Put(l.Context(), "default/a", Claim{Class: NoClass}))
		l.check(l.Pods.Put(l.Context(), "default/p", Pod{Claims: []string{"a"}}))

		_, err := l.Pods.Bind(l.Context(), scheduler.Placement{Pod: scheduler.ParseRef("default/p"), Node: "n1"})
		if err == nil {
			l.Error("the pod is placed away from the volume that fits its claim")
		}

		l.check(l.Pods.Bind(l.Context(), scheduler.Placement{Pod: scheduler.ParseRef("default/p"), Node: "n2"}))
		if row, _ := l.Claims.Get(l.Context(), "default/a"); row.Value.Status.Volume != "v" {
			l.Errorf("the claim has %+v", row.Value.Status)
		}
	})
}

func TestAnImmediateClaimStaysOffTheOnlyNodeWhileItsPodWaits(t *testing.T) {
	inUpgradeLab(t, "", manifestPrefix, func(l *upgradeLab) {
		ctx := l.Context()
		l.check(l.store.Put(ctx, schema.Nodes+"n1", []byte(`{"status":{"state":"Up","runsPods":true}}`)))
		l.check(l.StorageClasses.Put(ctx, "now", StorageClass{Immediate: true}))
		l.leadWith(FromManifest)

		l.check(l.Pods.Put(ctx, "default/p", Pod{Claims: []string{"awaited"}}))
		for _, name := range []string{"awaited", "alone"} {
			l.check(l.Claims.Put(ctx, "default/"+name, Claim{Class: "now"}))
		}

		time.Sleep(time.Minute) // settle would place the pod
		for name, want := range map[string]string{"awaited": "", "alone": "n1"} {
			if row, _ := l.Claims.Get(ctx, "default/"+name); row.Value.Status.Node != want {
				l.Errorf("the claim %s has %+v; want the node %q", name, row.Value.Status, want)
			}
		}

		l.check(l.Pods.Bind(ctx, scheduler.Placement{Pod: scheduler.ParseRef("default/p"), Node: "n2"}))
	})
}

// Commit d18717c has read only the name, the storageClassName and the size of a template.
func TestSetOfAnEarlierReleaseKeepsItsClaimTemplates(t *testing.T) {
	const spec = `volumeClaimTemplates: [{metadata: {name: data}, spec: {accessModes: [ReadWriteMany], storageClassName: "",
		selector: {matchLabels: {a: b}}, resources: {requests: {storage: 1Ki}}}}]`
	inUpgradeLab(t, "", manifestPrefix, func(l *upgradeLab) {
		read := func(spec string) Set {
			s, err := FromManifest(yamlToJSON(l, unreadManifest("StatefulSet", spec, "web:1")))
			l.check(nil, err)
			return s
		}

		stored := read(spec)
		stored.Claims = []Claim{{Name: "data", Size: 1024}}
		data, _ := json.Marshal(stored)
		l.check(l.store.Put(l.Context(), setPrefix+"default/web", data))
		l.leadWith(FromManifest)
		pods := l.settle()

		l.check(l.Sets.Put(l.Context(), "default/web", read(spec)))
		l.expectKept("the same manifest", pods)
		if row, _ := l.Sets.Get(l.Context(), "default/web"); !slices.Equal(row.Value.Claims, stored.Claims) {
			l.Errorf("the templates are %+v", row.Value.Claims)
		}

		for _, change := range [][2]string{{"1Ki", "2Ki"}, {"name: data", "name: wal"}} {
			l.refusedAt("claims")(l.Sets.Put(l.Context(),
				"default/web", read(strings.Replace(spec, change[0], change[1], 1))))
		}

		fromGo := stored
		fromGo.Manifest, fromGo.Claims = nil, read(spec).Claims
		l.refusedAt("claims")(l.Sets.Put(l.Context(), "default/web", fromGo))
	})
}

func FuzzStorageManifests(f *testing.F) {
	const modes = "capacity: {storage: 1Gi}, accessModes: [ReadWriteOnce], "
	for _, volume := range []string{
		"hostPath: {path: /a, type: Directory}, claimRef: {name: a}",
		"local: {path: /a}, nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: a, operator: Exists}]}]}}",
		"storageClassName: a, persistentVolumeReclaimPolicy: Delete, csi: {driver: a.b, volumeHandle: c, nodeStageSecretRef: {name: a, namespace: b}}",
	} {
		f.Add(
			[]byte(yamlToJSON(f,
				"{apiVersion: v1, kind: PersistentVolume, metadata: {name: v, labels: {a: b}}, spec: {"+
					modes+volume+"}}")),
			[]byte(yamlToJSON(f, `{apiVersion: storage.k8s.io/v1, kind: StorageClass, metadata: {name: a}, provisioner: a.b, mountOptions: [ro],
				allowedTopologies: [{matchLabelExpressions: [{key: a, values: [b]}]}]}`)),
			[]byte(yamlToJSON(f, `{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: a},
				spec: {storageClassName: a, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}}`)))
	}

	f.Fuzz(func(t *testing.T, volumeText, classText, claimText []byte) {
		v, _, volumeErr := PersistentVolumeFromManifest(volumeText)
		class, _, classErr := StorageClassFromManifest(classText)

		c, _, claimErr := ClaimFromManifest(claimText)
		if volumeErr != nil || classErr != nil || claimErr != nil {
			return
		}

		v.Status.Phase = VolumeAvailable
		b := planBinding(c, []StorageClass{class}, []PersistentVolume{v}, func([]scheduler.NodeTerm) bool {
			return true
		})

		switch {
		case countTrue(b.volume != "", b.provision, b.asks, b.obstacle != "") != 1:
			t.Errorf("a pod is being placed, and its claim gets %+v", b)
		case b.volume != "" && (v.Size < c.Size || v.Claim != "" && v.Claim != c.Key() ||
			c.Volume != "" && c.Volume != v.Name):
			t.Errorf("%+v gets %+v", c, v)
		case b.provision && c.Volume+c.Selector+c.Other != "":
			t.Errorf("%+v gets empty storage", c)
		}
	})
}
