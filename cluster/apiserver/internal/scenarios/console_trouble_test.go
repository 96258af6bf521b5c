package scenarios

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/apiserver"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/servertest"
	"github.com/clusterparts/clusterparts/cluster/internal/testing/browsertest"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func TestConsoleInChromiumSaysWhatItWaitsFor(t *testing.T) {
	scale.Nightly(t)

	cfg, prepared, spoken := consoleConfig(1), make(chan struct{}), make(chan struct{})
	runContainer := func(ctx context.Context, r cluster.Running) error {
		r.Agent.Started(nil)
		if r.Image == "prepare" {
			select {
			case <-prepared:
			case <-ctx.Done():
			}
			return nil
		}

		select {
		case <-spoken:
			fmt.Fprintln(r.Log, "the first line")
		case <-ctx.Done():
		}
		<-ctx.Done()
		return nil
	}
	cfg.Cluster.Node.Run = func(ctx context.Context, r cluster.Running) error {
		return runner.RunContainers(ctx, r, runContainer)
	}

	const core = "/api/v1/namespaces/default/"
	b, c := browsertest.Start(t), servertest.Start(t, cfg)
	c.Do("POST", "/api/v1/namespaces", `{metadata: {name: team}}`)
	c.Do("POST", core+"services", `{metadata: {name: web}, spec: {selector: {app: web}, ports: [{port: 80}]}}`)
	c.Do("POST", core+"pods", `{metadata: {name: web, labels: {app: web}}, spec: {
		readinessGates: [{conditionType: example.com/never}],
		initContainers: [{name: prepare, image: prepare}], containers: [{name: web, image: web}]}}`)
	for name, class := range map[string]string{"waiting": "", "lost": "storageClassName: typo, "} {
		c.Do("POST", core+"persistentvolumeclaims", `{metadata: {name: `+name+`}, spec: {`+class+
			`accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}`)
	}

	b.Call("Page.navigate", nil, "url", serveOnLoopback(c.As())+"/ui/#pod/default/web")
	logInToConsole(b, c, "ann", "system:masters")

	t.Log("a log begins with its container, and says if it is empty")
	b.AwaitText("#logs", "waiting to start")
	close(prepared)
	b.AwaitText("#logs", "Following")
	b.Expect(`getComputedStyle($("#log-text"), "::before").content.includes("The log is empty")`)
	close(spoken)
	b.AwaitText("#logs", "the first line")
	b.Expect(`getComputedStyle($("#log-text"), "::before").content === "none"`)

	t.Log("the overview names the endpoint that is not ready, and counts the claim that cannot be bound")
	b.Click("#subject a")
	b.AwaitText("#services", "0/1 ready", "(web) not ready")
	b.AwaitText("#volumes", "default/waiting", "default/lost")
	b.AwaitText("#health", "1 claim unbound")

	t.Log("a node's view says which namespace it shows")
	b.Evaluate(`$("#namespace").value = "team"; location.hash = "node/n1"`)
	b.AwaitText("#pods", "0 in team", "No pods in team.")
	b.Expect(`!text("#facts").includes("No pods")`)
}

func TestConsoleInChromiumGivesTheServersReason(t *testing.T) {
	scale.Nightly(t)

	cfg := consoleConfig(3)
	cfg.Server = func(cfg *apiserver.Config) { cfg.CutOffGrace = 5 * time.Second }
	b, c := browsertest.Start(t), servertest.Start(t, cfg)
	b.Call("Page.navigate", nil, "url", serveOnLoopback(c.As())+"/ui/")
	logInToConsole(b, c, "ann", "system:masters")

	c.Partition("n1")
	b.AwaitText("#health", "Answer from n1", "reaches no majority")

	b.Reload()
	b.AwaitText("header", "reaches no majority")
	b.Expect(`$("#login").hidden`)

	c.Heal()
	b.AwaitText("header", "ann", "Live")
}

func TestConsoleInChromiumDrainsNoTakenPod(t *testing.T) {
	scale.Nightly(t)

	cfg := consoleConfig(1)
	cfg.Cluster.Node.Run = nil // the pods only have to be ready
	b, c := browsertest.Start(t), servertest.Start(t, cfg)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()

	n := c.Node("n1")
	_, err := n.Sets.Put(ctx, "default/rooms",
		workload.Set{Pool: &workload.Pool{Buffer: 2}, Pod: workload.Pod{Image: "images/web:v1"}})
	failOn(t, err)

	taken, err := n.Sets.Take(ctx, "default/rooms", workload.TakeOptions{})
	failOn(t, err)
	protected, err := n.Sets.Take(ctx, "default/rooms", workload.TakeOptions{Protected: true})
	failOn(t, err)
	for _, name := range []string{taken.Name, protected.Name} {
		c.Await(coreNS+"pods/"+name, "metadata.ownerReferences.0.kind", "Pool")
	}

	b.Call("Page.navigate", nil, "url", serveOnLoopback(c.As())+"/ui/#node/n1")
	logInToConsole(b, c, "ann", "system:masters")
	b.Click("[data-action=drain]")
	b.Click("#confirm")

	// The protected pod is not named, since a drain waits for it.
	b.AwaitText("#outcome", "Nothing would replace "+taken.Key()+". Delete")
}
