package scenarios

import (
	"fmt"
	"strings"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/clusterparts/clusterparts/cluster/apiserver"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/servertest"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func bindingOf(user, role string) string {
	return fmt.Sprintf(
		"{metadata: {name: %s}, subjects: [{kind: User, name: %[1]s}], roleRef: {kind: ClusterRole, name: %s}}",
		user, role,
	)
}

// grantRules returns the client of a user who has them everywhere.
func grantRules(c *servertest.Client, user, rules string) *servertest.Client {
	c.Do("POST", accessRBAC+"clusterroles", "{metadata: {name: "+user+"}, rules: ["+rules+"]}")
	c.Do("POST", accessRBAC+"clusterrolebindings", bindingOf(user, user))
	return c.As(user)
}

func TestAccessToEachRouteNeedsARole(t *testing.T) {
	scale.Gate(t)

	servertest.Run(t, servertest.Config{Server: func(cfg *apiserver.Config) {
		cfg.Limits = apiserver.Limits{Rate: -1, AnonymousRate: -1}
	}}, func(t *testing.T, c *servertest.Cluster) {
		c.Do("POST", accessRBAC+"namespaces/kube-public/rolebindings", bindingOf("neighbour", "cluster-admin"))
		tried := 0
		try := func(path, openTo string) {
			for _, method := range []string{"GET", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"} {
				c.As().Refused(401, "Unauthorized", method, path, "")
				if method != openTo {
					c.As("neighbour").Refused(403, `User "neighbour" cannot`, method, path, "")
				}
			}
			tried++
		}

		versions := []string{"/api/v1"}
		for _, group := range kube.As[metav1.APIGroupList](c.Get("/apis").Object).Groups {
			for _, v := range group.Versions {
				versions = append(versions, "/apis/"+v.GroupVersion)
			}
		}

		for _, base := range versions {
			try(base, "GET")
			for _, r := range kube.As[metav1.APIResourceList](c.Get(base).Object).APIResources {
				plural, sub, _ := strings.Cut(r.Name, "/")
				scope, openTo := "/", ""
				if r.Namespaced {
					scope = "/namespaces/default/"
				} else if strings.HasPrefix(plural, "selfsubject") {
					openTo = "POST"
				}

				try(base+scope+plural+"/x/"+sub, openTo)
				if sub == "" {
					try(base+scope+plural, openTo)
					c.As("neighbour").Refused(403, "cannot watch", "GET", base+"/watch/"+plural, "")
				}
			}
		}

		for _, path := range []string{
			"/api", "/apis", "/openapi/v2", "/openapi/v3", "/ui/state.json", "/ui/session.json",
		} {
			try(path, "GET")
		}

		for _, path := range []string{
			"/.well-known/openid-configuration", "/openid/v1/jwks", "/metrics", "/healthz/x", "/version/x",
			"//api/v1/secrets",
		} {
			try(path, "")
		}

		// Neither its namespace in the path of a kind without one, nor a path that looks like discovery, gets it
		// further.
		for _, path := range []string{
			"/api/v1/namespaces/kube-public/nodes", "/api//v1/secrets", "/apis//v1/secrets", "/api/v1//secrets",
		} {
			c.As("neighbour").Refused(404, "", "GET", path, "")
		}

		if tried < 150 {
			t.Errorf("discovery has only %d routes", tried)
		}
	})
}

func TestAccessFollowsRoles(t *testing.T) {
	scale.Gate(t)

	servertest.Run(t, servertest.Config{}, func(t *testing.T, c *servertest.Cluster) {
		const bindings, secrets = accessRBAC + "namespaces/default/rolebindings", "/api/v1/namespaces/default/secrets"
		c.Do("POST", bindings, bindingOf("ann", "view"))
		ann := c.As("ann")
		ann.Get(accessMaps)
		ann.Refused(403, "", "GET", "/api/v1/configmaps", "")
		ann.Refused(403, "", "GET", secrets, "")
		c.As("bob", "ann").Refused(403, "", "GET", accessMaps, "")

		for verb, want := range map[string]string{"list": "true", "delete": "false"} {
			asked := "spec: {user: ann, resourceAttributes: {namespace: default, resource: pods, verb: " + verb + "}}"
			for path, client := range map[string]*servertest.Client{
				"":                         c.Client,
				"namespaces/default/local": c.Client,
				"self":                     ann,
			} {
				a := client.Do("POST", "/apis/authorization.k8s.io/v1/"+path+"subjectaccessreviews", asked)
				if a.At("status.allowed") != want {
					t.Error(a.Body)
				}
			}
		}

		a := ann.Do("POST", "/apis/authorization.k8s.io/v1/selfsubjectrulesreviews", "spec: {namespace: default}")
		if !strings.Contains(a.Body, "pods/log") {
			t.Error(a.Body)
		}

		c.Do("POST", accessRBAC+"clusterroles", `{metadata: {name: more, labels: {rbac.authorization.k8s.io/aggregate-to-view: "true"}},
 rules: [{verbs: [list], apiGroups: [""], resources: [secrets], resourceNames: [a]}]}`)
		ann.Await(secrets+"?fieldSelector=metadata.name%3Da", "kind", "SecretList")
		ann.Refused(403, "", "GET", secrets, "")
		c.Do("DELETE", accessRBAC+"clusterroles/more", "")
		ann.Await(secrets+"?fieldSelector=metadata.name%3Da", "code", "403")

		reader := grantRules(c.Client, "reader", "{verbs: [get], apiGroups: ['*'], resources: ['*']}")
		reader.Refused(403, "cannot create", "GET", "/api/v1/namespaces/default/pods/p/exec", "")
		deputy := grantRules(
			c.Client, "deputy", "{verbs: [impersonate], apiGroups: [''], resources: [users], resourceNames: [ann]}",
		).With("Impersonate-User", "ann")
		expectUser("ann", deputy)

		for _, header := range []string{"User", "Group", "Uid", "Extra-Scope"} {
			deputy.With("Impersonate-"+header, "system:masters").Refused(403, "cannot impersonate",
				"GET", accessMaps, "")
		}

		c.With("Impersonate-Group", "a").Refused(400, "Impersonate-User", "GET", accessMaps, "")
		expectStreamToLast(ann, 0, 11*time.Second, func() { c.Do("DELETE", bindings+"/ann", "") })

		c.Do("MERGE", accessRBAC+"clusterroles/system:discovery", "rules: []")
		ann.Refused(403, "", "GET", "/api", "")
		servertest.Serve(t, c.Node("n1"), nil).As("ann").Get("/api")
	})
}

func TestAccessCannotBeEscalated(t *testing.T) {
	scale.Gate(t)

	servertest.Run(t, servertest.Config{}, func(_ *testing.T, c *servertest.Cluster) {
		const roles, bindings, refusal = accessRBAC + "namespaces/default/roles",
			accessRBAC + "namespaces/default/rolebindings", "not currently held"
		c.Do("POST", bindings, bindingOf("ann", "admin"))
		ann := c.As("ann")
		ann.Do("POST", bindings, bindingOf("bob", "edit"))
		ann.Refused(403, refusal, "POST", bindings, bindingOf("eve", "cluster-admin"))
		ann.Refused(404, "later", "POST", bindings, bindingOf("eve", "later"))
		ann.Do("POST", roles,
			"{metadata: {name: r}, rules: [{verbs: [get], apiGroups: [''], resources: [pods, pods/log], resourceNames: [a]}]}")

		for _, rule := range [][]any{
			{"*", "", "pods"},
			{"get", "*", "pods"},
			{"get", "", "*"},
			{"get", "", "*/status"},
			{"delete", "", "resourcequotas"},
		} {
			ann.Refused(403, refusal, "MERGE", roles+"/r",
				fmt.Sprintf("rules: [{verbs: [%q], apiGroups: [%q], resources: [%q]}]", rule...))
		}

		clerk := grantRules(c.Client, "clerk", `{verbs: [create, patch], apiGroups: [rbac.authorization.k8s.io], resources: ['*']},
 {verbs: [bind, escalate], apiGroups: ['*'], resources: ['*'], resourceNames: [view, r]}`)
		clerk.Do("POST", bindings, bindingOf("eve", "view"))
		clerk.Do("MERGE", roles+"/r", "rules: [{verbs: ['*'], apiGroups: ['*'], resources: ['*']}]")
		clerk.Refused(403, refusal, "MERGE", bindings+"/ann", "subjects: [{kind: User, name: clerk}]")
		clerk.Refused(403, refusal, "MERGE", accessRBAC+"clusterroles/clerk",
			"rules: [{verbs: [bind], apiGroups: ['*'], resources: ['*']}]")
		clerk.Refused(403, refusal, "MERGE", accessRBAC+"clusterroles/clerk",
			"aggregationRule: {clusterRoleSelectors: [{}]}")
		clerk.Refused(403, refusal, "MERGE", accessRBAC+"clusterroles/cluster-admin",
			`metadata: {labels: {rbac.authorization.k8s.io/aggregate-to-view: "true"}}`)
	})
}
