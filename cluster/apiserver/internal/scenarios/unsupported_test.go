package scenarios

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/servertest"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func TestWhatIsUnsupportedIsToldTruly(t *testing.T) {
	scale.Gate(t)

	var cfg servertest.Config
	cfg.Cluster.Node.Addons = []cluster.Addon{{
		Name:     "images",
		Open:     func(*cluster.Node) (cluster.Attachment, error) { return cluster.Attachment{}, nil },
		RunImage: func(context.Context, cluster.Running) error { return nil },
	}}

	const (
		plain    = "containers: [{name: a, image: a}]"
		appArmor = "securityContext: {appArmorProfile: {type: RuntimeDefault}}"
		pages    = "resources: {limits: {memory: 1Mi, hugepages-2Mi: 2Mi}}"
		block    = "spec: {volumeMode: Block, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}"
	)

	servertest.Run(t, cfg, func(t *testing.T, c *servertest.Cluster) {
		expectWarning := func(at, object, want string) {
			t.Helper()
			all := strings.Join(c.Do("POST", at+"?dryRun=All", object).Header.Values("Warning"), "\n")
			if !strings.Contains(all, want) || strings.Contains(all, "no effect") || want == "" && all != "" {
				t.Errorf("%s %s has the warnings %s; want %q", at, object, all, want)
			}
		}

		for _, pod := range []struct{ spec, want string }{
			{plain + ", " + appArmor, "AppArmor is not supported"},
			{"containers: [{name: a, image: a, " + appArmor + "}]", "AppArmor is not supported"},
			{plain + ", initContainers: [{name: b, image: a, " + appArmor + "}]", "AppArmor is not supported"},
			{plain + ", securityContext: {appArmorProfile: {type: Unconfined}}", ""},
			{plain + ", securityContext: {seLinuxOptions: {level: s0}}", "SELinux is not supported"},
			{plain + ", " + pages, "huge pages are not supported"},
			{"containers: [{name: a, image: a, " + pages + "}]", "huge pages are not supported"},
			{plain + ", initContainers: [{name: b, image: a, " + pages + "}]", "huge pages are not supported"},
			{"containers: [{name: a, image: a, resources: {limits: {cpu: 1, hugepages-2Mi: 0}}}]", ""},
			{plain + ", volumes: [{name: v, emptyDir: {medium: HugePages-2Mi}}]", "huge pages"},
			{plain + ", volumes: [{name: v, ephemeral: {volumeClaimTemplate: {" + block + "}}}]", "block volumes"},
			{plain + ", volumes: [{name: v, gcePersistentDisk: {pdName: a}}]", "kind of volume is not supported"},
		} {
			for at, object := range objectsWithPod(pod.spec) {
				expectWarning(at, object, pod.want)
			}
		}

		const annotated = "annotations: {container.apparmor.security.beta.kubernetes.io/a: runtime/default}"
		expectWarning(podsAt, "{metadata: {name: x, "+annotated+"}, spec: {"+plain+"}}", "AppArmor is not supported")
		expectWarning(coreNS+"persistentvolumeclaims", "{metadata: {name: x}, "+block+"}", "block volumes")

		c.Do("POST", podsAt, "{metadata: {name: x}, spec: {containers: [{name: a, image: a, "+pages+"}]}}")
		time.Sleep(10 * time.Second)
		wantText(t, c.Get(podsAt+"/x"), "huge pages are not supported")
		wantText(t, c.Get(coreNS+"events"), "huge pages are not supported")
	})
}
