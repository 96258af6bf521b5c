package scenarios

import (
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/servertest"
	"github.com/clusterparts/clusterparts/cluster/apiserver/podtoken"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/membership"
)

// These tests send what the sidecars of a CSI driver send.

const (
	storageAt   = "/apis/storage.k8s.io/v1/"
	diskClaimAt = coreNS + "persistentvolumeclaims/data"
	diskAt      = "/api/v1/persistentvolumes/made"
)

func runWithDriver(t *testing.T, test func(*testing.T, *servertest.Cluster)) {
	cfg := servertest.Config{Cluster: cluster.LocalConfig{Nodes: 1, Workers: 1}}
	cfg.Cluster.Node.Addons = []cluster.Addon{podtoken.Addon()}

	servertest.Run(t, cfg, func(t *testing.T, c *servertest.Cluster) {
		w := c.Node("w1")
		driver := state.NodeDriver{Name: "disks", NodeID: "id", TopologyKeys: []string{"a"}, MaxVolumes: 3}
		err := errors.Join(
			w.Internals().SetCSIDrivers([]state.NodeDriver{driver}),
			w.SetAttributes(func(a *membership.Attributes) {
				a.Labels = map[string]string{workload.LabelCSIDriver + "disks": string(workload.PluginProvider)}
			}))
		if err != nil {
			t.Fatal(err)
		}

		c.Do("POST", storageAt+"storageclasses",
			"{metadata: {name: disks}, provisioner: disks, volumeBindingMode: WaitForFirstConsumer, allowVolumeExpansion: true}")
		c.Do("POST", coreNS+"persistentvolumeclaims", `{metadata: {name: data}, spec: {storageClassName: disks,
  dataSource: {apiGroup: snapshot.storage.k8s.io, kind: VolumeSnapshot, name: nightly},
  accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}}`)
		time.Sleep(5 * time.Second)

		c.Do("POST", podsAt,
			"{metadata: {name: p}, spec: {containers: [{name: a}], volumes: [{name: v, persistentVolumeClaim: {claimName: data}}]}}")
		time.Sleep(5 * time.Second)
		test(t, c)
	})
}

func provisionDisk(c *servertest.Cluster) {
	c.Do("POST", "/api/v1/persistentvolumes", `{metadata: {name: made,
  annotations: {pv.kubernetes.io/provisioned-by: disks}}, spec: {storageClassName: disks, capacity: {storage: 1Mi},
  accessModes: [ReadWriteOnce], persistentVolumeReclaimPolicy: Delete, csi: {driver: disks, volumeHandle: h},
  claimRef: {namespace: default, name: data, uid: `+c.Get(diskClaimAt).At("metadata.uid")+`}}}`)
	c.Await(podsAt+"/p", "spec.nodeName", "w1")
}

func diskStatus(t *testing.T, c *servertest.Cluster) workload.VolumeStatus {
	t.Helper()
	time.Sleep(5 * time.Second)
	row, err := c.Node("n1").PersistentVolumes.Get(t.Context(), "made")
	if err != nil {
		t.Fatal(err)
	}
	return row.Value.Status
}

func reportDisk(t *testing.T, c *servertest.Cluster, change func(*workload.VolumeStatus)) {
	t.Helper()
	_, err := c.Node("n1").PersistentVolumes.Report(t.Context(), "made", func(v *workload.PersistentVolume) error {
		change(&v.Status)
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}

func TestProvisionerFindsItsNodesAndClaims(t *testing.T) {
	scale.Gate(t)

	runWithDriver(t, func(t *testing.T, c *servertest.Cluster) {
		wantAt(t, c.Get(storageAt+"csinodes/w1"), "spec.drivers.0.nodeID", "id")
		wantAt(t, c.Get(storageAt+"csinodes/w1"), "spec.drivers.0.allocatable.count", "3")
		wantAt(t, c.Get(storageAt+"csinodes"), "items.#", "2")
		c.Refused(http.StatusForbidden, "registered", "MERGE", storageAt+"csinodes/w1", "spec: {drivers: []}")

		ids := c.Get("/api/v1/nodes/w1").GetAnnotations()["csi.volume.kubernetes.io/nodeid"]
		if ids != `{"disks":"id"}` {
			t.Errorf("the node's IDs are %q", ids)
		}

		const selected = "volume.kubernetes.io/selected-node"
		claim := c.Get(diskClaimAt)
		a := claim.GetAnnotations()
		if a[selected] != "w1" || a["volume.kubernetes.io/storage-provisioner"] != "disks" ||
			a["volume.beta.kubernetes.io/storage-provisioner"] != "disks" {
			t.Fatalf("the claim has the annotations %v", a)
		}

		wantAt(t, claim, "spec.dataSourceRef.name", "nightly")
		wantAt(t, c.Get(podsAt+"/p"), "status.nominatedNodeName", "w1")
		c.Await(coreNS+"events?fieldSelector=reason=ExternalProvisioning", "items.0.involvedObject.name", "data")

		given := c.Do("MERGE", diskClaimAt, "metadata: {annotations: {"+selected+": null}}")
		if node := given.GetAnnotations()[selected]; node != "" {
			t.Errorf("the claim keeps the node %s that its provisioner has given back", node)
		}

		time.Sleep(10 * time.Second)
		provisionDisk(c)

		uid := claim.At("metadata.uid")
		c.Do("DELETE", podsAt+"/p", "")
		c.Do("DELETE", diskClaimAt, "")
		released := c.Await(diskAt, "status.phase", "Released")
		wantAt(t, released, "spec.claimRef.uid", uid)
		wantAt(t, released, "spec.persistentVolumeReclaimPolicy", "Delete")
	})
}

func TestVolumeAttachmentDecidesWhenANodeHasItsVolume(t *testing.T) {
	scale.Gate(t)

	runWithDriver(t, func(t *testing.T, c *servertest.Cluster) {
		provisionDisk(c)
		if _, err := c.Node("w1").PersistentVolumes.Attach(t.Context(), "made", "w1", "id"); err != nil {
			t.Fatal(err)
		}

		object := fmt.Sprintf("%svolumeattachments/csi-%x", storageAt, sha256.Sum256([]byte("hdisksw1")))
		c.Await(object, "spec.source.persistentVolumeName", "made")
		c.Do("MERGE", object, "metadata: {finalizers: [external-attacher/disks]}")
		c.Do("MERGE", object+"/status", "status: {attachError: {message: no such disk}}")
		if s := diskStatus(t, c); s.Attachments[0].Attached || !strings.Contains(s.Message, "no such disk") {
			t.Fatalf("after a failure the volume has %+v", s)
		}

		const attached = "status: {attached: true, attachError: null, attachmentMetadata: {device: a}}"
		c.Do("MERGE", object+"/status", attached)
		s := diskStatus(t, c)
		if a := s.Attachments[0]; !a.Attached || !a.Revocable || a.Context["device"] != "a" || s.Message != "" {
			t.Fatalf("the attached volume has %+v", s)
		}

		// So a restore doubts an attachment.
		reportDisk(t, c, func(s *workload.VolumeStatus) { s.Attachments[0].Attached = false })
		c.Await(object, "status.attached", "false")
		c.Do("MERGE", object+"/status", attached)

		c.Do("DELETE", podsAt+"/p", "")
		reportDisk(t, c, func(s *workload.VolumeStatus) { s.Attachments[0].InUse = false })
		if s := diskStatus(t, c); len(s.Attachments) != 1 || c.Get(object).GetDeletionTimestamp() == nil {
			t.Fatalf("before the driver has detached it, the volume has %+v", s)
		}

		c.Do("MERGE", object, "metadata: {finalizers: null}")
		if s := diskStatus(t, c); len(s.Attachments) != 0 {
			t.Errorf("the detached volume has %+v", s)
		}
	})
}

func TestResizerLeavesTheFileSystemToTheNode(t *testing.T) {
	scale.Gate(t)

	runWithDriver(t, func(t *testing.T, c *servertest.Cluster) {
		provisionDisk(c)
		c.Do("MERGE", diskClaimAt, "spec: {resources: {requests: {storage: 2Mi}}}")
		wantAt(t, c.Get(diskAt), "spec.capacity.storage", "1Mi")

		c.Do("MERGE", diskAt, "spec: {capacity: {storage: 2Mi}}")
		c.Do("MERGE", diskClaimAt+"/status", "status: {conditions: [{type: FileSystemResizePending, status: 'True'}]}")
		if s := diskStatus(t, c); s.DeviceSize != 2<<20 || s.Size != 1<<20 {
			t.Fatalf("the node finds %+v", s)
		}

		reportDisk(t, c, func(s *workload.VolumeStatus) { s.Size, s.DeviceSize = s.DeviceSize, 0 })
		wantAt(t, c.Await(diskClaimAt, "status.capacity.storage", "2Mi"), "status.conditions", "<nil>")

		// A driver may need no node.
		c.Do("MERGE", diskClaimAt, "spec: {resources: {requests: {storage: 3Mi}}}")
		c.Do("MERGE", diskAt, "spec: {capacity: {storage: 3Mi}}")
		c.Do("MERGE", diskClaimAt+"/status", "status: {capacity: {storage: 3Mi}}")
		if s := diskStatus(t, c); s.Size != 3<<20 {
			t.Errorf("the volume has %+v", s)
		}
	})
}

func TestCSIDriverSkipsAttachmentsAndGetsTokens(t *testing.T) {
	scale.Gate(t)

	runWithDriver(t, func(t *testing.T, c *servertest.Cluster) {
		c.Refused(http.StatusUnprocessableEntity, "between 600 and", "POST", storageAt+"csidrivers",
			"{metadata: {name: disks}, spec: {tokenRequests: [{audience: a, expirationSeconds: 5}]}}")
		for _, name := range []string{"disks", "other"} {
			c.Do("POST", storageAt+"csidrivers",
				"{metadata: {name: "+name+"}, spec: {attachRequired: false, tokenRequests: [{audience: vault}]}}")
		}

		provisionDisk(c)
		w := c.Node("w1")
		if _, err := w.PersistentVolumes.Attach(t.Context(), "made", "w1", "id"); err != nil {
			t.Fatal(err)
		}
		if s := diskStatus(t, c); !s.Attachments[0].Attached || s.Attachments[0].Revocable {
			t.Errorf("the volume has %+v", s)
		}
		wantAt(t, c.Get(storageAt+"volumeattachments"), "items.#", "0")

		pod, _ := c.Node("n1").Pods.Get(t.Context(), "default/p")
		var tokens map[string]struct{ Token string }
		text, err := podtoken.DriverTokens(t.Context(), w, pod.Value, "disks")
		if err != nil || json.Unmarshal([]byte(text), &tokens) != nil {
			t.Fatalf("the tokens are %q: %v", text, err)
		}

		review := c.Do("POST", "/apis/authentication.k8s.io/v1/tokenreviews",
			"spec: {audiences: [vault], token: "+tokens["vault"].Token+"}")
		wantAt(t, review, "status.user.username", "system:serviceaccount:default:default")

		if _, err := podtoken.DriverTokens(t.Context(), w, pod.Value, "other"); err == nil {
			t.Error("a worker gets the tokens of a driver that its pod does not use")
		}
		if _, err := podtoken.DriverTokens(t.Context(), c.Node("n1"), pod.Value, "disks"); err == nil {
			t.Error("a node gets the tokens of another node's pod")
		}
	})
}

func TestClaimForManyNodesThatGetsOneIsWarnedOf(t *testing.T) {
	servertest.Run(t, servertest.Config{}, func(t *testing.T, c *servertest.Cluster) {
		created := c.Do("POST", coreNS+"persistentvolumeclaims",
			"{metadata: {name: data}, spec: {accessModes: [ReadWriteMany], resources: {requests: {storage: 1Mi}}}}")
		if warning := created.Header.Get("Warning"); !strings.Contains(warning, "on one node") {
			t.Errorf("the warning is %q", warning)
		}

		c.Do("POST", podsAt,
			"{metadata: {name: p}, spec: {containers: [{name: a}], volumes: [{name: v, persistentVolumeClaim: {claimName: data}}]}}")
		c.Await(coreNS+"events?fieldSelector=reason=SingleNode", "items.0.type", "Warning")
	})
}

func TestAnnotationSaysThatADriverFences(t *testing.T) {
	scale.Gate(t)

	servertest.Run(t, servertest.Config{}, func(t *testing.T, c *servertest.Cluster) {
		const annotate = "metadata: {annotations: {clusterparts.github.io/force-detach: %q}}"
		const driverAt = storageAt + "csidrivers/disks"
		c.Do("POST", storageAt+"csidrivers", "{metadata: {name: disks}, spec: {}}")
		c.Refused(http.StatusUnprocessableEntity, "force-detach", "MERGE", driverAt, fmt.Sprintf(annotate, "never"))

		for _, rule := range []string{"Immediate", "Never", ""} {
			c.Do("MERGE", driverAt, fmt.Sprintf(annotate, rule))
			time.Sleep(5 * time.Second)

			row, err := workload.CSIDrivers(c.Node("n1").Store).Get(t.Context(), "disks")
			if err != nil || row.Value.ForceDetach != rule {
				t.Errorf("with %q the row is %+v: %v", rule, row.Value, err)
			}
		}
	})
}
