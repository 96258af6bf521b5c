package scenarios

import (
	"encoding/base64"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/servertest"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

const (
	accessSecrets = coreNS + "secrets"
	robotUser     = "system:serviceaccount:default:robot"
)

func tokenSecret(name, account string) string {
	return "{type: kubernetes.io/service-account-token, metadata: {name: " + name +
		", annotations: {kubernetes.io/service-account.name: '" + account + "'}}}"
}

// settledSecret returns a Secret once the controller has had its time.
func settledSecret(c *servertest.Client, name string) *corev1.Secret {
	c.T.Helper()
	time.Sleep(10 * time.Second)
	return kube.As[corev1.Secret](c.Get(accessSecrets + "/" + name).Object)
}

func loginOfSecret(c *servertest.Client, name string) *servertest.Client {
	c.T.Helper()
	return withBearer(c, string(settledSecret(c, name).Data["token"]))
}

func TestTokenSecretIsFilled(t *testing.T) {
	scale.Gate(t)

	onOneServer(t, func(t *testing.T, c *servertest.Cluster) {
		c.Refused(422, "kubernetes.io/service-account.name", "POST", accessSecrets, tokenSecret("ci", ""))

		// The Secret waits for its account. A user who may only create Secrets gets no token.
		creator := grantRules(c.Client, "ann", "{verbs: [create], apiGroups: [''], resources: [secrets]}")
		wantAt(t, creator.Do("POST", accessSecrets, tokenSecret("other", "default")), "data", "<nil>")
		created := creator.Do("POST", accessSecrets, tokenSecret("ci", "robot"))
		if len(settledSecret(c.Client, "ci").Data) > 0 || created.Header.Get("Warning") != "" {
			t.Errorf("a Secret without its account is filled, or has the warning %q", created.Header.Get("Warning"))
		}

		uid := c.Do("POST", accessAccounts, "metadata: {name: robot}").At("metadata.uid")
		secret := settledSecret(c.Client, "ci")
		token := string(secret.Data["token"])
		if string(secret.Data["ca.crt"]) != string(rowsMust(c.Server.CA(t.Context()))) ||
			string(secret.Data["namespace"]) != "default" || secret.Annotations[corev1.ServiceAccountUIDKey] != uid {
			t.Errorf("the Secret is %v", secret)
		}

		wantAt(t, c.Do("POST", accessTokens, "spec: {token: "+token+"}"),
			"status.authenticated", "true", "status.user.username", robotUser, "status.user.uid", uid,
			"status.user.groups", "[system:serviceaccounts system:serviceaccounts:default system:authenticated]",
			"status.user.extra", "<nil>", "status.audiences", "[https://kubernetes.default.svc.cluster.local]")
		wantAt(t, c.Do("POST", accessTokens, "spec: {audiences: [vault], token: "+token+"}"),
			"status.authenticated", "<nil>")

		claims := string(rowsMust(base64.RawURLEncoding.DecodeString(strings.Split(token, ".")[1])))
		if !strings.Contains(claims, `"iss":"kubernetes/serviceaccount"`) || strings.Contains(claims, `"exp"`) {
			t.Errorf("the claims are %s", claims)
		}

		c.Do("MERGE", accessSecrets+"/ci", "metadata: {labels: {a: b}}")
		if later := settledSecret(c.Client, "ci"); string(later.Data["token"]) != token {
			t.Error("the token was replaced without need")
		}

		expectUser(robotUser, withBearer(c.Client, token))
	})
}

func TestTokenOfASecretEnds(t *testing.T) {
	scale.Gate(t)

	onOneServer(t, func(t *testing.T, c *servertest.Cluster) {
		const path = accessSecrets + "/ci"
		c.Do("POST", accessAccounts, "metadata: {name: robot}")
		c.Do("POST", accessSecrets, tokenSecret("ci", "robot"))

		l := accessLab{Cluster: c}
		for name, replace := range map[string]func(){
			"removed from the Secret": func() { c.Do("MERGE", path, "data: {token: null}") },
			"revoked":                 func() { l.check(c.Server.Revoke(t.Context(), robotUser)) },
			"rotated":                 func() { l.check(c.Server.RotateAuthority(t.Context())) },
			"deleted": func() {
				c.Do("DELETE", path, "")
				c.Do("POST", accessSecrets, tokenSecret("ci", "robot"))
			},
		} {
			t.Log(name)
			former := loginOfSecret(c.Client, "ci")
			expectUser(robotUser, former)

			replace()
			expectUser("", former)
			expectUser(robotUser, loginOfSecret(c.Client, "ci"))
			expectUser("", former)
			if string(settledSecret(c.Client, "ci").Data["ca.crt"]) != string(rowsMust(c.Server.CA(t.Context()))) {
				t.Error("the Secret has a former CA")
			}
		}

		c.Do("POST", accessSecrets, tokenSecret("held", "robot"))
		held := loginOfSecret(c.Client, "held")
		c.Do("MERGE", accessSecrets+"/held", "{immutable: true, metadata: {finalizers: [example.com/keep]}}")
		expectUser(robotUser, held)
		c.Do("DELETE", accessSecrets+"/held", "")
		expectUser("", held)

		last := loginOfSecret(c.Client, "ci")
		c.Do("DELETE", accessAccounts+"/robot", "")
		c.Do("POST", accessAccounts, "metadata: {name: robot}")
		expectUser("", last)
		c.Await(path, "code", "404")
	})
}

func storeTokenSecret(t *testing.T, node *cluster.Node, name, account, uid, token string) {
	rowsMust(node.Secrets.Put(t.Context(), "default/"+name, state.Secret{
		Type:        string(corev1.SecretTypeServiceAccountToken),
		Annotations: map[string]string{corev1.ServiceAccountNameKey: account, corev1.ServiceAccountUIDKey: uid},
		Data:        map[string][]byte{"token": []byte(token), "ca.crt": []byte("theirs")},
	}))
}

func TestTokenSecretsOfAnEarlierVersionLoseNothing(t *testing.T) {
	scale.Gate(t)

	onOneServer(t, func(t *testing.T, c *servertest.Cluster) {
		c.Do("POST", accessAccounts, "metadata: {name: robot}")
		c.Server.Close()

		node := c.Node("n1")
		storeTokenSecret(t, node, "empty", "robot", "", "")
		kept := map[string][3]string{
			"of-another-cluster": {"robot", "", "their-token"},
			"of-a-predecessor":   {"robot", "another-uid", ""},
			"without-account":    {"missing", "", "their-token"},
			"without-name":       {"", "", ""},
		}
		for name, row := range kept {
			storeTokenSecret(t, node, name, row[0], row[1], row[2])
		}

		upgraded := servertest.Serve(t, node, nil)
		expectUser(robotUser, loginOfSecret(upgraded, "empty"))
		for name, row := range kept {
			data := settledSecret(upgraded, name).Data
			if string(data["token"]) != row[2] || string(data["ca.crt"]) != "theirs" {
				t.Errorf("the Secret %s has %q", name, data)
			}
		}
	})
}
