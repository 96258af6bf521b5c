package workload

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
)

const laterVolumes = `volumes: [
	{name: a, image: {reference: "model:1", pullPolicy: Never}},
	{name: b, nfs: {server: files.storage.svc, path: /export, readOnly: true}},
	{name: c, ephemeral: {volumeClaimTemplate: {metadata: {labels: {a: b}},
	  spec: {accessModes: [ReadWriteOnce], storageClassName: fast, resources: {requests: {storage: 1Ki}}}}}}]`

func TestVolumesOfLaterKindsAreRead(t *testing.T) {
	text := manifestText("Deployment", "", laterVolumes, "image: web")
	expectSameJSON(t, "volumes", convertText(t, text).Pod.Volumes, []Volume{
		{Name: "a", Image: "model:1", PullPolicy: PullNever},
		{Name: "b", NFS: &NFS{Server: "files.storage.svc", Path: "/export", ReadOnly: true}},
		{Name: "c", Ephemeral: &Claim{Class: "fast", Size: 1024}},
	})

	if unread := listUnread(t, withContainers, text); unread != "" {
		t.Errorf("unread: %s", unread)
	}
}

func TestEarlierNodeTakesNoLaterKindForAnEmptyDir(t *testing.T) {
	row, err := json.Marshal(Pod{Volumes: []Volume{{Image: "a"}, {NFS: &NFS{}}, {Ephemeral: &Claim{}}, {}}})
	if err != nil {
		t.Fatal(err)
	}

	expectSameJSON(t, "volumes", keepThirdReading(row).Volumes,
		[]Volume{{Other: "image"}, {Other: "nfs"}, {Other: "ephemeral"}, {}})
}

// A stored set keeps its whole reading, and only a write is refused.
func TestFaultInAVolumeOfALaterKindIsANearMiss(t *testing.T) {
	for source, path := range map[string]string{
		`image: {}`: "image.reference",
		`image: {reference: a, pullPolicy: Often}`:           "image.pullPolicy",
		`nfs: {server: "a,addr=192.0.2.1", path: /}`:         "nfs.server",
		`nfs: {server: -o, path: /}`:                         "nfs.server",
		`nfs: {server: a, path: export}`:                     "nfs.path",
		`nfs: {server: a, path: /, readonly: true}`:          "nfs.readonly",
		`ephemeral: {}`:                                      "ephemeral.volumeClaimTemplate",
		`ephemeral: {volumeClaimTemplate: {spec: {a: "b"}}}`: "spec.accessModes",
	} {
		s := convertText(t, manifestText("Deployment", "", "volumes: [{name: v, "+source+"}]", "image: web"))
		if len(s.Pod.Volumes) != 1 || s.Pod.Volumes[0].Other == "" || s.Pod.Volumes[0].laterKind() != "" {
			t.Errorf("%s gives the volumes %+v", source, s.Pod.Volumes)
		}
		if faults := fmt.Sprint(s.nearMisses()); !strings.Contains(faults, path) {
			t.Errorf("%s has the faults %s, want one at %s", source, faults, path)
		}
	}
}

func TestPersistentVolumeOfAnNFSServer(t *testing.T) {
	read := func(options string) (PersistentVolume, []string, error) {
		return PersistentVolumeFromManifest(fmt.Appendf(nil, `{"apiVersion": "v1", "kind": "PersistentVolume",
			"metadata": {"name": "v"}, "spec": {"capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteMany"],
			"mountOptions": [%s], "nfs": {"server": "2001:db8::1", "path": "/a"}}}`, options))
	}

	v, unread, err := read(`"hard", "nfsvers=4.1"`)
	if err != nil || len(unread) > 0 || *v.NFS != (NFS{Server: "2001:db8::1", Path: "/a"}) || len(v.MountOptions) != 2 {
		t.Errorf("got %+v, %q, %v", v, unread, err)
	}
	if _, _, err := read(`"hard,suid"`); err == nil || !strings.Contains(err.Error(), "spec.mountOptions") {
		t.Errorf("with suid: %v", err)
	}
}
