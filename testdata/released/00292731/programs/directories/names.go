package main

import (
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"time"

	"example.com/released/internal/check"
)

const nodeProxy = "/api/v1/nodes/w1/proxy"

// Each of these routes answers the administrator with the status 200.
var (
	apiRoutes = []string{
		nodeProxy + "/pods", nodeProxy + "/healthz", nodeProxy + "/stats/summary",
		"/apis/metrics.k8s.io/v1beta1/nodes", "/apis/metrics.k8s.io/v1beta1/pods",
	}
	kubeletRoutes = []string{
		"/healthz", "/pods", "/stats/summary", "/metrics", "/metrics/cadvisor", "/metrics/resource", "/metrics/probes",
	}

	// The names of these metrics are released too. Some need a sandbox, which may be on either node.
	metricsRoutes = map[string]string{
		"/metrics":                                "api",
		nodeProxy + "/metrics":                    "kubelet",
		nodeProxy + "/metrics/resource":           "resource",
		nodeProxy + "/metrics/probes":             "probes",
		nodeProxy + "/metrics/cadvisor":           "cadvisor",
		"/api/v1/nodes/s1/proxy/metrics/cadvisor": "cadvisor",
	}

	// The members of these answers are released too.
	dashboardRoutes = map[string]string{
		"state": "/ui/state.json",
		"pod":   "/ui/state.json?view=pod/shop/db-0",
		"set":   "/ui/state.json?view=set/Deployment/shop/rooms",
		"node":  "/ui/state.json?view=node/w1",
	}
)

// nameSet has lines of names.txt.
type nameSet map[string]bool

// checkNames checks that no route, metric, resource of the API or member of the dashboard's state has gone.
func checkNames(api client) {
	for _, route := range apiRoutes {
		api.awaitText("the API serves "+route, route, "")
	}

	kubelet := api
	kubelet.base = "https://" + serverAddr + ":10250"
	for _, route := range kubeletRoutes {
		kubelet.awaitText("the kubelet's port serves "+route, route, "")
	}

	// Some names appear only after a request has asked for them.
	names := nameSet{}

	if slices.Contains(os.Args[1:], "names") {
		for range 5 {
			check.Nil(names.addAll(api))
			time.Sleep(time.Second)
		}

		fmt.Println(strings.Join(slices.Sorted(maps.Keys(names)), "\n"))

		return
	}

	check.Eventually("all names of names.txt are there", func() error {
		err := names.addAll(api)
		if err != nil {
			return err
		}

		released := check.Lines("directories/names.txt")
		missing := slices.DeleteFunc(released, func(name string) bool { return names[name] })

		if len(missing) > 0 {
			return fmt.Errorf("these are missing: %q", missing)
		}

		return nil
	})
}

func (names nameSet) addAll(api client) error {
	for role, addr := range map[string]string{"server": serverAddr, "worker": workerAddr} {
		text, err := plainClient(addr + ":9100").get("/metrics")
		if err != nil {
			return err
		}

		names.addMetrics(role, text)
	}

	for route, source := range metricsRoutes {
		text, err := api.get(route)
		if err != nil {
			return err
		}

		names.addMetrics(source, text)
	}

	for view, route := range dashboardRoutes {
		var state map[string]any

		err := api.getJSON(route, &state)
		if err != nil {
			return err
		}

		if view != "state" {
			names.addMembers("member "+view+".detail", state["detail"])
			continue
		}

		delete(state, "events") // which events there are depends on timing
		names.addMembers("member "+view, state)
	}

	return names.addResources(api)
}

func (names nameSet) addMetrics(role, text string) {
	for line := range strings.Lines(text) {
		nameAndType, ok := strings.CutPrefix(strings.TrimSpace(line), "# TYPE ")
		if ok {
			names["metric "+role+" "+nameAndType] = true
		}
	}
}

func (names nameSet) addMembers(path string, value any) {
	switch value := value.(type) {
	case map[string]any:
		for name, member := range value {
			names[path+"."+name] = true
			names.addMembers(path+"."+name, member)
		}

	case []any:
		for _, element := range value {
			names.addMembers(path+"[]", element)
		}
	}
}

func (names nameSet) addResources(api client) error {
	var discovery struct {
		Groups []struct {
			Versions []struct{ GroupVersion string }
		}
	}

	err := api.getJSON("/apis", &discovery)
	if err != nil {
		return err
	}

	paths := []string{"/api/v1"}
	for _, group := range discovery.Groups {
		for _, version := range group.Versions {
			paths = append(paths, "/apis/"+version.GroupVersion)
		}
	}

	for _, path := range paths {
		var list struct{ Resources []struct{ Name string } }

		err := api.getJSON(path, &list)
		if err != nil {
			return err
		}

		for _, resource := range list.Resources {
			names["resource "+path+"/"+resource.Name] = true
		}
	}

	return nil
}
