package scenarios

import (
	"net/http/httptest"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster/apiserver"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/servertest"
	"github.com/clusterparts/clusterparts/cluster/internal/testing/browsertest"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

const consoleApp = `{apiVersion: apps/v1, kind: KIND, metadata: {name: APP, namespace: SPACE}, spec: {replicas: COUNT, selector: {matchLabels: {app: APP}},
  template: {metadata: {labels: {app: APP}}, spec: {containers: [{name: APP, image: "images/APP:TAG", ports: [{containerPort: 8080}],
  resources: {requests: {cpu: 250m, memory: 512Mi}}}]}}}}
---
{apiVersion: v1, kind: Service, metadata: {name: APP, namespace: SPACE}, spec: {selector: {app: APP}, ports: [{port: 8080}]}}
---
{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: APP, namespace: SPACE}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}
---
{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: APP, namespace: SPACE}, spec: {rules: [{host: APP.example.com, http: {paths: [
  {path: /, pathType: Prefix, backend: {service: {name: APP, port: {number: 8080}}}}]}}]}}`

// rollOutConsoleApp takes kind/namespace/name.
func rollOutConsoleApp(c *servertest.Cluster, key, tag string, replicas int) {
	c.T.Helper()
	names := strings.Split(key, "/")
	text := strings.NewReplacer("KIND", names[0], "SPACE", names[1], "APP", names[2], "TAG", tag,
		"COUNT", strconv.Itoa(replicas)).Replace(consoleApp)

	_, _, err := c.Node("n1").Apply(c.T.Context(), []byte(text))
	if err == nil {
		_, err = c.Node("n1").Manifests.Wait(c.T.Context(), key)
	}
	if err != nil {
		c.T.Fatal(err)
	}
}

func consoleConfig(nodes int) servertest.Config {
	cfg := new(talker).config()
	cfg.Cluster.Nodes = nodes
	cfg.Cluster.Node.Failover = 20 * time.Second
	cfg.Cluster.Node.Resources = map[string]int64{"cpu": 4000, "memory": 8 << 30}
	return cfg
}

func TestConsoleShowsOnlyWhatRolesPermit(t *testing.T) {
	servertest.Run(t, consoleConfig(1), func(t *testing.T, c *servertest.Cluster) {
		rollOutConsoleApp(c, "StatefulSet/default/mine", "v1", 1)
		rollOutConsoleApp(c, "StatefulSet/default-2/theirs", "v1", 1)
		c.Get("/ui/state.json")
		time.Sleep(2 * time.Second)

		shown := func(user, query string) string {
			a := c.As(strings.Fields(user)...).Get("/ui/state.json?" + query)
			var found []string
			for _, path := range strings.Fields("nodes.items.0 sets.items.0 pods.items.0 services.items.0 routes.items.0 volumes.items.0 images.items.0 " +
				"events.items.0 load store reach.enforced detail.pod detail.set detail.node services.items.0.endpoints") {
				if a.At(path) != "<nil>" {
					found = append(found, strings.Replace(path, ".items.0", "", 1))
				}
			}

			if strings.Contains(a.Body, "theirs") {
				found = append(found, "THEIRS")
			}

			return strings.Join(found, " ")
		}

		expect := func(user, query, want string) {
			t.Helper()
			if got := shown(user, query); got != want {
				t.Errorf("%s sees %q at %q; want %q", user, got, query, want)
			}
		}

		expect("admin system:masters", "",
			"nodes sets pods services routes volumes images events load store reach.enforced services.endpoints THEIRS")
		for resource, want := range map[string]string{
			"pods":                   "pods images",
			"services":               "services",
			"statefulsets":           "sets",
			"deployments":            "",
			"ingresses":              "routes",
			"persistentvolumeclaims": "volumes",
			"events":                 "events",
			"nodes":                  "",
		} {
			grantInDefault(c, resource,
				`{apiGroups: ["", apps, networking.k8s.io], resources: [`+resource+`], verbs: [list]}`)
			expect(resource, "namespace=default", want)
		}

		grantInDefault(c, "tenant", `{apiGroups: ["*"], resources: ["*"], verbs: ["*"]}`)
		for query, want := range map[string]string{
			"default":                           "sets pods services routes volumes images events load services.endpoints",
			"":                                  "",
			"default-2":                         "",
			"default&view=pod/default/mine-0":   "pods events load detail.pod",
			"default&view=set/default/mine":     "pods events load detail.set",
			"default&view=set/default-2/theirs": "",
			"default&view=set/StatefulSet/default/mine":     "pods events load detail.set",
			"default&view=pod/default-2/theirs-0":           "",
			"default&view=set/StatefulSet/default-2/theirs": "",
			"default&view=node/n1":                          "pods events load",
		} {
			expect("tenant", "namespace="+query, want)
			expect("stranger", "namespace="+query, "")
		}

		const rbac = "/apis/rbac.authorization.k8s.io/v1/"
		c.Do("POST", rbac+"clusterroles",
			`{metadata: {name: nodes}, rules: [{apiGroups: [""], resources: [nodes], verbs: [list]}]}`)
		c.Do("POST", rbac+"clusterrolebindings",
			`{metadata: {name: nodes}, roleRef: {kind: ClusterRole, name: nodes}, subjects: [{kind: User, name: nodes}]}`)
		expect("nodes", "", "nodes")
		expect("nodes", "view=node/n1", "detail.node")
		c.As("tenant").Await("/ui/session.json", "namespaces", "[default]")
		c.Do("DELETE", rbac+"namespaces/default/rolebindings/tenant", "")
		expect("tenant", "namespace=default", "")

		for path, code := range map[string]int{
			"":             200,
			"page.js":      200,
			"logs.js":      200,
			"state.json":   401,
			"session.json": 401,
			"metrics":      404,
			"state.json/":  404,
		} {
			if a := c.As().Try("GET", "/ui/"+path, ""); a.Code != code {
				t.Errorf("without a login, /ui/%s has status %d", path, a.Code)
			}
		}

		for _, query := range []string{"", "?view=pod/default/mine-0"} {
			open := httptest.NewRecorder()
			c.Node("n1").Handler().ServeHTTP(open, httptest.NewRequest("GET", "/state.json"+query, nil))
			body := open.Body.String()
			if !strings.Contains(body, "mine-0") || strings.Contains(body, "images/") ||
				strings.Contains(body, "app=") {
				t.Errorf("the open page has %s", body)
			}
		}
	})
}

func TestConsoleAnswersWithoutAMajority(t *testing.T) {
	scale.Gate(t)

	cfg := consoleConfig(3)
	cfg.Server = func(cfg *apiserver.Config) { cfg.CutOffGrace = time.Hour }

	servertest.Run(t, cfg, func(t *testing.T, c *servertest.Cluster) {
		grantInDefault(c, "reader", `{apiGroups: [""], resources: [pods], verbs: [list]}`)
		token, err := c.Server.Token(t.Context(), apiserver.User{Name: "reader"}, time.Hour)
		c.Partition("n1")
		time.Sleep(time.Minute)
		reader, began := c.As().With("Authorization", "Bearer "+token), time.Now()
		reader.Await("/ui/session.json", "namespaces", "[default]")

		a := reader.Get("/ui/state.json?namespace=default")
		if err != nil || a.At("ready") != "false" || time.Since(began) >= time.Second {
			t.Errorf("after %v: %s, %v", time.Since(began), a.Body, err)
		}
	})
}

func logInToConsole(b *browsertest.Browser, c *servertest.Cluster, name string, groups ...string) {
	token, err := c.Server.Token(c.T.Context(), apiserver.User{Name: name, Groups: groups}, time.Hour)
	if err != nil {
		c.T.Fatal(err)
	}
	b.Await(`!$("#login").hidden && !!($("#token").value = "` + token + `")`)
	b.Evaluate(`const slowly = schedulePoll; schedulePoll = (delay) => slowly(delay / 5)`)
	b.Click("#login button")
	b.AwaitText("header", name, "Live")
}

func TestConsoleInChromium(t *testing.T) {
	scale.Nightly(t)

	const hostile, apps = `<img/src=x/onerror="window.hacked=1">`, "/apis/apps/v1/namespaces/default/"
	b, c := browsertest.Start(t), servertest.Start(t, consoleConfig(1))
	for _, tag := range []string{"v1", "v2"} {
		rollOutConsoleApp(c, "Deployment/default/web", tag, 1)
		rollOutConsoleApp(c, "StatefulSet/default/db", tag, 1)
	}

	open := func(view, title string) {
		t.Helper()
		b.Evaluate(`location.hash = "` + view + `"`)
		b.AwaitText("main", "Overview ›", title)
	}

	act := func(action string) {
		t.Helper()
		b.Click("[data-action=" + action + "]")
		b.Evaluate(`$("#replicas").value = 2`)
		b.Click("#confirm")
		b.Await(`!$("#dialog").open`)
	}

	t.Log("a pod's page has an origin of its own")
	b.Call("Page.navigate", nil, "url", serveOnLoopback(c.Client)+"/api/v1/namespaces/default/pods/db-0/proxy/page")
	b.Await(`document.title === "origin null"`)

	t.Log("a wrong token is refused")
	b.EmulateScreen(360, 740, "dark")
	b.Call("Page.navigate", nil, "url", serveOnLoopback(c.As())+"/ui")
	b.Await(`!$("#login").hidden && !!($("#token").value = "wrong")`)
	b.Click("#login button")
	b.AwaitText("#login", "does not accept", "clusterparts", "orchestrator token login")
	b.Problems = slices.DeleteFunc(b.Problems, func(p string) bool {
		return strings.Contains(p, "status of 401") || strings.Contains(p, "favicon")
	})

	t.Log("who may only read is offered nothing else")
	grantInDefault(c, "reader", `{apiGroups: ["", apps], resources: [pods, deployments], verbs: [list]}`)
	logInToConsole(b, c, "reader")
	b.Expect(`$("#namespace").value === "default" && $("#nodes").hidden && $("#store").hidden`)
	b.Click("#sets a")
	b.AwaitText("main", "Revisions")
	b.Await(`performance.getEntries().filter((e) => e.name.endsWith("reviews")).length === reviews.size`)
	b.Expect(`drawState(shown); !$("[data-action]")`)
	open("pod/default/db-0", "get pods/log")
	b.Click("#subject a")
	b.AwaitText("#health", "No trouble seen", "only a part")
	b.Click("#logout")

	t.Log("a log is live, and is text")
	logInToConsole(b, c, "ann", "system:masters")
	open("pod/default/db-0", "images/db:v2")
	b.AwaitText("#logs", "Following", "one two")
	b.Expect(`!$(".advice")`)
	makePodLog(c, "default/db-0", "\x1b[31m"+hostile)
	b.AwaitText("#logs", "two "+hostile)
	b.AwaitText("#charts", "cores", "64 MiB")
	b.Expect(`!window.hacked && !$("main img") && document.documentElement.scrollWidth === 360`)

	t.Log("sets are rolled back, scaled and restarted")
	for _, set := range [][2]string{{"StatefulSet", "db"}, {"Deployment", "web"}} {
		open("set/"+set[0]+"/default/"+set[1], set[0]+" default/"+set[1])
		act("revision-1")
		c.Await(apps+strings.ToLower(set[0])+"s/"+set[1],
			"spec.template.spec.containers.0.image", "images/"+set[1]+":v1")
	}

	b.AwaitText("#facts", "Revision 3")
	b.Await(`!$("[data-action=revision-1]")`) // it is the same template again, and not a copy
	act("scale")
	act("restart")
	b.AwaitText("main", "Complete", "Revision 4", "2/2 ready")
	b.AwaitText("#events", "Deployment default/web", "Scaled up replica set", "pod default/web-")

	t.Log("a drain spares a pod that nothing would replace")
	const pods = "/api/v1/namespaces/default/pods"
	c.Do("POST", pods, `{metadata: {name: lone}, spec: {nodeName: n1, containers: [{name: c, image: "images/db:v1"}]}}`)
	c.Await(pods+"/lone", "status.phase", "Running")
	open("node/n1", "Node n1")
	b.Click("[data-action=drain]")
	b.Click("#confirm")
	b.AwaitText("#outcome", "Nothing would replace default/lone")
	b.Click("#cancel")
	c.Do("DELETE", pods+"/lone", "")

	t.Log("a drain waits for a budget")
	const budgets = "/apis/policy/v1/namespaces/default/poddisruptionbudgets"
	c.Do("POST", budgets, `{metadata: {name: web}, spec: {minAvailable: 2, selector: {matchLabels: {app: web}}}}`)
	open("node/n1", "Node n1")
	b.Click("[data-action=drain]")
	b.Click("#confirm")
	b.AwaitText("#outcome", "Waiting for", "budget")
	c.Do("DELETE", budgets+"/web", "")
	b.Await(`!$("#dialog").open`)
	b.AwaitText("main", "cordoned", "No pods", "Uncordon")
	act("cordon")
	b.Click("#subject a")
	b.AwaitText("main", "3 of 3 ready", "web.example.com", "1 GiB", "images/web:v1")
	b.Expect(`document.documentElement.scrollWidth === 360`)
	b.Problems = slices.DeleteFunc(b.Problems, func(p string) bool { return strings.Contains(p, "/eviction") })
	b.ExpectQuietConsole()
}
