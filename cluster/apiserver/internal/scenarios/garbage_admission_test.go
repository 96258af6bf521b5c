package scenarios

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/apiserver"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/servertest"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

const withDeadOwner = `ownerReferences: [{apiVersion: v1, kind: Namespace, name: gone, uid: "1"}]`

// mentionCounter is a log that counts the lines with a text.
type mentionCounter struct {
	text  string
	lines atomic.Int32
}

func (m *mentionCounter) Write(line []byte) (int, error) {
	if bytes.Contains(line, []byte(m.text)) {
		m.lines.Add(1)
	}
	return len(line), nil
}

func TestARefusedDeletionHoldsUpNoOtherGarbage(t *testing.T) {
	scale.Gate(t)

	var refusals atomic.Int32
	var isPermitted atomic.Bool
	log := &mentionCounter{text: "it is precious"}

	configure := func(cfg *apiserver.Config) {
		cfg.Logger = slog.New(slog.NewTextHandler(log, nil))
		cfg.Admit = func(ctx context.Context, a *apiserver.Admission) error {
			if a.Operation != "DELETE" || a.Name != "kept" || isPermitted.Load() {
				return nil
			}
			if refusals.Add(1) > 1 {
				retry.Sleep(ctx, 20*time.Second) // as a webhook does that hangs
			}
			return errors.New(log.text)
		}
	}

	servertest.Run(t, servertest.Config{Server: configure}, func(t *testing.T, c *servertest.Cluster) {
		c.Do("POST", hookedMaps, "metadata: {name: kept, "+withDeadOwner+"}")
		time.Sleep(15 * time.Second)

		for range 3 {
			began := time.Now()
			c.Do("POST", hookedMaps, "metadata: {name: other, "+withDeadOwner+"}")
			c.Await(hookedMaps+"/other", "code", "404")
			if took := time.Since(began); took > 3*time.Second {
				t.Errorf("other garbage has waited for %v", took)
			}
		}

		time.Sleep(time.Minute)
		c.Get(hookedMaps + "/kept")
		if refusals.Load() < 3 || log.lines.Load() != 1 {
			t.Errorf("%d refusals have given %d lines in the log", refusals.Load(), log.lines.Load())
		}

		isPermitted.Store(true) // no object changes with this
		c.Await(hookedMaps+"/kept", "code", "404")
	})
}

func TestTheOwnerAnnotationPassesNoGuardOnDeletion(t *testing.T) {
	const services = coreNS + "services"
	configure := func(cfg *apiserver.Config) {
		cfg.Admit = func(_ context.Context, a *apiserver.Admission) error {
			if a.Operation == "DELETE" && a.Name == "kept" {
				return errors.New("it is precious")
			}
			return nil
		}
	}

	servertest.Run(t, servertest.Config{Server: configure}, func(_ *testing.T, c *servertest.Cluster) {
		for _, name := range []string{"kept", "other"} {
			c.Do("POST", services, "{metadata: {name: "+name+"}, spec: {ports: [{port: 80}]}}")
		}

		owned := fmt.Sprintf("metadata: {annotations: {%s: %q}}",
			clusterparts.AnnotationOwner, c.Node("n1").Sets.Prefix()+"default/gone")
		c.Refused(403, "it is precious", "MERGE", services+"/kept", owned)
		c.Refused(403, "it is precious", "MERGE", services+"/kept/status", owned)
		c.Do("MERGE", services+"/kept", "metadata: {annotations: {a: b}}")

		const policies = "/apis/networking.k8s.io/v1/namespaces/default/networkpolicies"
		c.Do("POST", policies, "{metadata: {name: kept}, spec: {podSelector: {}}}")
		c.Refused(403, "it is precious", "MERGE", policies+"/kept", owned)

		c.Do("MERGE", services+"/other", owned)
		c.Await(services+"/other", "code", "404")
		c.Get(services + "/kept")
	})
}

// statefulSetWithClaims returns a set named db, whose pods have the claims data-db-0 and so on.
func statefulSetWithClaims(replicas int, retention string) string {
	return fmt.Sprintf(`{metadata: {name: db}, spec: {replicas: %d, selector: {matchLabels: {app: db}},
	  persistentVolumeClaimRetentionPolicy: {%s}, podManagementPolicy: Parallel,
	  template: {metadata: {labels: {app: db}}, spec: {containers: [{name: a, image: a}]}},
	  volumeClaimTemplates: [{metadata: {name: data}, spec: %s}]}}`, replicas, retention, smallClaimSpec)
}

const smallClaimSpec = "{accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}"

func TestARetentionPolicyPassesNoGuardOnDeletion(t *testing.T) {
	scale.Gate(t)

	const claims, sets = coreNS + "persistentvolumeclaims", appsNS + "statefulsets"
	var isGuarded atomic.Bool
	isGuarded.Store(true)
	configure := func(cfg *apiserver.Config) {
		cfg.Admit = func(_ context.Context, a *apiserver.Admission) error {
			if a.Operation == "DELETE" && a.Resource == "persistentvolumeclaims" && isGuarded.Load() {
				return errors.New("it is precious")
			}
			return nil
		}
	}

	servertest.Run(t, servertest.Config{Server: configure}, func(_ *testing.T, c *servertest.Cluster) {
		postClaim := func(name string) {
			c.Do("POST", claims, "{metadata: {name: "+name+"}, spec: "+smallClaimSpec+"}")
		}

		postClaim("data-db-1")
		c.Refused(403, "it is precious", "POST", sets, statefulSetWithClaims(2, "whenDeleted: Delete"))
		c.Refused(403, "data-db-1", "POST", sets, statefulSetWithClaims(0, "whenScaled: Delete"))

		const deletesWithSet = "spec: {persistentVolumeClaimRetentionPolicy: {whenDeleted: Delete}}"
		c.Do("POST", sets, statefulSetWithClaims(2, ""))
		c.Refused(403, "it is precious", "MERGE", sets+"/db", deletesWithSet)

		isGuarded.Store(false)
		c.Do("MERGE", sets+"/db", deletesWithSet)
		c.Await(claims+"/data-db-1", "metadata.ownerReferences.0.name", "db")
		isGuarded.Store(true)

		// The set's own claims and those of other sets hold up no change, but a claim that has come since does.
		postClaim("data-db-3")
		postClaim("data-db-x-2")
		c.Do("MERGE", sets+"/db/scale", "spec: {replicas: 1}")
		c.Do("MERGE", sets+"/db/scale", "spec: {replicas: 3}")
		c.Refused(403, "data-db-3", "MERGE", sets+"/db/scale", "spec: {replicas: 4}")
		c.Refused(403, "data-db-3", "MERGE", sets+"/db", "spec: {ordinals: {start: 1}}")

		c.Do("DELETE", sets+"/db", "")
		c.Await(claims+"/data-db-1", "code", "404")
		c.Get(claims + "/data-db-3")
	})
}

func TestChangingATrustBundleNeedsAttest(t *testing.T) {
	scale.Gate(t)

	const bundles = "/apis/certificates.k8s.io/v1/clustertrustbundles"
	const bundle = bundles + "/shop.example:web:a"
	const onBundles = "{verbs: ['*'], apiGroups: [certificates.k8s.io], resources: [clustertrustbundles]}"

	onOneServer(t, func(t *testing.T, c *servertest.Cluster) {
		ca, err := c.Server.CA(t.Context())
		if err != nil {
			t.Fatal(err)
		}

		ann := grantRules(c.Client, "ann", onBundles)
		bob := grantRules(c.Client, "bob", onBundles+
			", {verbs: [attest], apiGroups: [certificates.k8s.io], resources: [signers], resourceNames: [shop.example/*]}")

		created := fmt.Sprintf(
			`{metadata: {name: "shop.example:web:a"}, spec: {signerName: shop.example/web, trustBundle: %q}}`, ca)
		ann.Refused(403, "attest", "POST", bundles, created)
		bob.Do("POST", bundles, created)

		for _, patch := range []string{
			fmt.Sprintf("spec: {trustBundle: %q}", string(ca)+"\n"),
			"metadata: {labels: {a: b}}", // pods select bundles by them
		} {
			ann.Refused(403, "attest", "MERGE", bundle, patch)
			bob.Do("MERGE", bundle, patch)
		}

		// The collector has no role, and still takes the finalizer of a deletion in the foreground away.
		ann.Do("DELETE", bundle, "propagationPolicy: Foreground")
		c.Await(bundle, "code", "404")
	})
}
