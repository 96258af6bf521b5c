package scenarios

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/pki"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/servertest"
	"github.com/clusterparts/clusterparts/cluster/apiserver/podtoken"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
)

const (
	podRequestsAt = "/apis/certificates.k8s.io/v1/namespaces/default/podcertificaterequests"
	certifiedPod  = `{metadata: {name: p}, spec: {nodeName: w1, containers: [{name: c, image: i}], volumes: [{name: v, projected: {sources: [
 {podCertificate: {signerName: example.com/mesh, keyType: ECDSAP256, maxExpirationSeconds: 3600, userAnnotations: {example.com/a: b},
 credentialBundlePath: bundle, keyPath: key, certificateChainPath: chain}}, {serviceAccountToken: {path: t, expirationSeconds: 600}}]}}]}}`
)

// awaitPodRequest returns the path of the only request, once that has no outcome.
func (l accessLab) awaitPodRequest() string {
	l.T.Helper()
	l.Await(podRequestsAt, "items.0.spec.podName", "p")
	list := l.Await(podRequestsAt, "items.0.status.conditions", "<nil>")
	return podRequestsAt + "/" + list.At("items.0.metadata.name")
}

// issuance returns the status with a certificate for a request, which is to be refreshed after half an hour.
func issuance(request servertest.Answer, life time.Duration) string {
	stub, _ := base64.StdEncoding.DecodeString(request.At("spec.stubPKCS10Request"))
	key, _, _ := pki.ParseStubRequest(stub)
	_, signer, _ := ed25519.GenerateKey(nil)

	now := time.Now().UTC().Truncate(time.Second)
	leaf := &x509.Certificate{NotBefore: now, NotAfter: now.Add(life)}
	der, _ := x509.CreateCertificate(rand.Reader, leaf, &x509.Certificate{}, key, signer)
	chain := "a remark\n" + string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}))

	at := func(d time.Duration) string { return now.Add(d).Format(time.RFC3339) }
	return fmt.Sprintf("status: {conditions: [%s], certificateChain: %q, notBefore: %q, notAfter: %q, beginRefreshAt: %q}",
		outcomeOf("Issued"), chain, at(0), at(life), at(30*time.Minute))
}

func outcomeOf(outcome string) string {
	return fmt.Sprintf(`{type: %s, status: "True", reason: Policy, message: says so, lastTransitionTime: "2000-01-01T00:00:00Z"}`, outcome)
}

func (l accessLab) issuePodCertificate() {
	l.T.Helper()
	at := l.awaitPodRequest()
	l.Do("MERGE", at+"/status", issuance(l.Get(at), time.Hour))
}

func TestAPodWaitsForItsCertificateAndGetsANewOneInTime(t *testing.T) {
	scale.Gate(t)

	withPodTokens(t, cluster.LocalConfig{Nodes: 1, Workers: 1, Node: cluster.Config{Failover: time.Minute}},
		func(t *testing.T, l accessLab, next func() tokenRun) {
			pod := l.Do("POST", podsAt, certifiedPod)
			wantPodFields(t, l.Get(l.awaitPodRequest()),
				"spec.podUID", pod.At("metadata.uid"), "spec.nodeUID", l.Get(nodesAt+"/w1").At("metadata.uid"),
				"spec.serviceAccountUID", l.Get(accessAccounts+"/default").At("metadata.uid"),
				"spec.maxExpirationSeconds", "3600")
			l.Await(podsAt+"/p", "status.containerStatuses.0.state.waiting.message",
				"it waits for: a certificate from its signer")

			l.issuePodCertificate()
			r := next()
			readBundle := func() string {
				t.Helper()
				key, chain := r.read("v", "key"), r.read("v", "chain")
				_, err := tls.X509KeyPair([]byte(chain), []byte(key))
				if err != nil || r.read("v", "bundle") != key+chain ||
					strings.Contains(chain, "remark") || r.read("v", "t") == "" {
					t.Fatalf("its chain is %q: %v", chain, err)
				}
				return key
			}

			first := readBundle()
			secret := []byte(strings.Split(first, "\n")[2])
			for kv := range l.Node("n1").Store.Range(t.Context(), raftstore.Range{}) {
				if bytes.Contains(kv.Value, secret) {
					t.Errorf("the row %s has the key", kv.Key)
				}
			}

			// A restart of the container needs no signer, and the request is cleaned away.
			r.end()
			r = next()
			time.Sleep(29 * time.Minute)
			if readBundle() != first || l.Get(podRequestsAt).At("items.0") != "<nil>" {
				t.Errorf("it has another key already, or there is a request: %s", l.Get(podRequestsAt).Body)
			}

			time.Sleep(time.Minute)
			l.Do("MERGE", l.awaitPodRequest()+"/status", "status: {conditions: ["+outcomeOf("Failed")+"]}")
			l.Await("/api/v1/namespaces/default/events?fieldSelector=reason=Failed", "items.0.involvedObject.name", "p")
			time.Sleep(21 * time.Minute)
			if readBundle() != first {
				t.Error("it has lost its key with a failed refresh")
			}

			l.issuePodCertificate()
			time.Sleep(2 * time.Minute)
			if readBundle() == first {
				t.Error("it has no new key")
			}
		})
}

func TestAPodKeepsItsCertificateWhenItsNodesProgramRestarts(t *testing.T) {
	scale.Gate(t)

	synctest.Test(t, func(t *testing.T) {
		runs := make(chan tokenRun, 10)
		local := cluster.LocalConfig{Nodes: 1, Workers: 1}
		local.Node.Addons = []cluster.Addon{podtoken.Addon()}
		local.Node.Run = func(ctx context.Context, r cluster.Running) error {
			runs <- tokenRun{Running: r}
			<-ctx.Done()
			if errors.Is(context.Cause(ctx), runner.ErrNodeClosed) {
				return runner.ErrDetached
			}
			return nil
		}

		l := accessLab{Cluster: servertest.Start(t, servertest.Config{Cluster: local})}
		l.Do("POST", podsAt, certifiedPod)
		l.issuePodCertificate()
		l.Await(podsAt+"/p", "status.phase", "Running")
		first := (<-runs).read("v", "bundle")

		l.check(l.Node("w1").Close())
		_, err := l.Start("w1")
		l.check(err)

		time.Sleep(10 * time.Second)
		if len(runs) != 1 || (<-runs).read("v", "bundle") != first {
			t.Error("it is not resumed with its certificate: ", l.Get(podsAt+"/p").At("status"))
		}

		// Its files are in the machine's memory until it has stopped.
		l.Do("DELETE", podsAt+"/p", "")
		l.Await(podsAt+"/p", "code", "404")
	})
}

func TestADeniedCertificateShowsInThePodsStatus(t *testing.T) {
	scale.Gate(t)

	withPodTokens(t, cluster.LocalConfig{Nodes: 1, Workers: 2}, func(t *testing.T, l accessLab, _ func() tokenRun) {
		l.Do("POST", podsAt, certifiedPod)
		at := l.awaitPodRequest()
		l.Do("MERGE", at+"/status", "status: {conditions: ["+outcomeOf("Denied")+"]}")

		const waiting = "status.containerStatuses.0.state.waiting."
		pod := l.Await(podsAt+"/p", waiting+"reason", "CertificateDenied")
		if !strings.Contains(pod.At(waiting+"message"), "says so") {
			t.Error(pod.Body)
		}

		// A worker gets a request only for its own pod, and for the key that the pod asks for.
		time.Sleep(time.Minute)
		row, err := l.Node("n1").Pods.Get(t.Context(), "default/p")
		l.check(err)
		for _, c := range []struct {
			worker, keyType string
			index           int
			want            string
		}{
			{"w2", "ECDSAP256", 0, "no such pod"},
			{"w1", "ECDSAP256", 1, "no such certificate"},
			{"w1", "ED25519", 0, "the pod asks for ECDSAP256"},
			{"w1", "none", 0, "valid PKCS#10"},
			{"w1", "ECDSAP256", 0, `"certificate":{"name":"p-`},
			{"w1", "ECDSAP256", 0, "only just asked"},
		} {
			_, stub, _ := pki.NewStubRequest(c.keyType)
			conn, err := l.Node(c.worker).DialAddon(t.Context(), "", "podtoken")
			l.check(err)
			l.check(json.NewEncoder(conn).Encode(map[string]any{
				"pod": "default/p", "placement": row.Value.Status.Placement,
				"certificate": map[string]any{"index": c.index, "stub": stub},
			}))

			answer, _ := io.ReadAll(conn)
			conn.Close()
			if !strings.Contains(string(answer), c.want) {
				t.Errorf("%+v: %s", c, answer)
			}
		}

		wantPodFields(t, l.Get(podRequestsAt), "items.1", "<nil>")
		l.Do("DELETE", podsAt+"/p", "")
		l.Await(podRequestsAt, "items.0", "<nil>")
	})
}

func TestAPodCertificateRequestIsAnsweredOnceAndTruly(t *testing.T) {
	scale.Gate(t)

	withPodTokens(t, cluster.LocalConfig{Nodes: 1}, func(_ *testing.T, l accessLab, _ func() tokenRun) {
		request := func(name string) string {
			_, stub, _ := pki.NewStubRequest("ED25519")
			return fmt.Sprintf(`{metadata: {name: %s}, spec: {signerName: example.com/mesh, podName: p, podUID: a, nodeName: n1,
 nodeUID: b, serviceAccountName: default, serviceAccountUID: c, stubPKCS10Request: %q}}`, name, base64.StdEncoding.EncodeToString(stub))
		}

		for from, to := range map[string]string{
			"example.com/mesh": "mesh",
			"nodeUID: b":       "nodeUID: ''",
			`Request: "`:       `Request: "AAAA`,
		} {
			l.Refused(422, "spec.", "POST", podRequestsAt, strings.Replace(request("a"), from, to, 1))
		}

		const at = podRequestsAt + "/a/status"
		own, other := l.Do("POST", podRequestsAt, request("a")), l.Do("POST", podRequestsAt, request("b"))
		l.Refused(422, "immutable", "MERGE", podRequestsAt+"/a", "spec: {podName: q}")
		for status, refusal := range map[string]string{
			issuance(other, time.Hour):      "not issued to the requested public key",
			issuance(own, 59*time.Minute):   "lifetime",
			issuance(own, 25*time.Hour):     "lifetime",
			"status: {certificateChain: x}": "one condition",

			strings.Replace(issuance(own, time.Hour), "Issued", "Denied", 1):             "must be empty",
			strings.Replace(issuance(own, time.Hour), "T00:30:", "T00:55:", 1):           "beginRefreshAt",
			strings.Replace(issuance(own, time.Hour), `After: "2000`, `After: "2001`, 1): "notAfter",
		} {
			l.Refused(422, refusal, "MERGE", at, status)
		}

		const roles = "/apis/rbac.authorization.k8s.io/v1/"
		const onStatus = "{verbs: [patch], apiGroups: [certificates.k8s.io], resources: [podcertificaterequests/status]}"
		l.Do("POST", roles+"clusterroles", "{metadata: {name: signer}, rules: ["+onStatus+"]}")
		l.Do("POST", roles+"clusterrolebindings",
			"{metadata: {name: signer}, roleRef: {kind: ClusterRole, name: signer}, subjects: [{kind: User, name: eve}]}")
		l.As("eve").Refused(403, "signers", "MERGE", at, issuance(own, time.Hour))

		l.Do("MERGE", roles+"clusterroles/signer",
			"rules: ["+onStatus+", {verbs: [sign], apiGroups: [certificates.k8s.io], resources: [signers], resourceNames: [example.com/mesh]}]")
		l.As("eve").Do("MERGE", at, issuance(own, time.Hour))
		l.Refused(422, "immutable after", "MERGE", at, issuance(own, 2*time.Hour))
	})
}
