package streams

import (
	"io"
	"net/url"
	"path"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

func TestLogIsFilteredHoweverItArrives(t *testing.T) {
	const first, second = "2030-01-01T00:00:01.000000000Z ", "2030-01-01T00:00:02.000000000Z "
	const log = first + "old\n" + second + "\n" + second + "new"
	for query, want := range map[string]string{
		"timestamps=1":                                log,
		"sinceTime=2030-01-01T00:00:02Z":              "\nnew",
		"sinceTime=2030-01-01T00:00:03Z":              "",
		"sinceTime=2030-01-01T00:00:02Z&timestamps=1": second + "\n" + second + "new",
		"sinceTime=2030-01-01T00:00:00Z&limitBytes=6": "old\n\nn",
	} {
		values, _ := url.ParseQuery(query)
		for _, from := range []io.Reader{strings.NewReader(log), iotest.OneByteReader(strings.NewReader(log))} {
			var got strings.Builder
			l, err := parseLogQuery(&kube.Request{Query: values})
			if err != nil || l.copyLines(&got, from) != nil || got.String() != want {
				t.Errorf("%s: %q, %v", query, got.String(), err)
			}
		}
	}
}

func FuzzLinksStayBelowThePrefix(f *testing.F) {
	for _, link := range []string{
		"/a", "../../..", "/%2e%2e/%2E./x", `/..\..\x`, "//other.test/", "/p/proxy/../x", "/a%2Fb?c#d", "http:x",
		"/p/proxyx",
	} {
		f.Add(link)
	}

	m := mount{prefix: "/p/proxy", asked: &url.URL{Scheme: "http", Host: "127.0.0.1:80", Path: "/dir/"}}
	f.Fuzz(func(t *testing.T, link string) {
		m.moveLinks([]byte(link))
		moved, isOwn := m.moveLink(link)
		u, err := url.Parse(moved)
		if isOwn && (err != nil || u.Host != "" || !strings.HasPrefix(path.Clean(u.Path)+"/", "/p/proxy/")) {
			t.Errorf("%q leads to %q: %v", link, moved, err)
		}
	})
}

func TestLogOfAStoppedContainerCanBeReadWhileItsPodTerminates(t *testing.T) {
	pod := &workload.Pod{Name: "p", Container: "web", Containers: []workload.Container{{Name: "proxy"}}}
	pod.Status = workload.PodStatus{
		Node:       "n1",
		Phase:      workload.Running,
		Containers: []workload.ContainerStatus{{Name: "web"}, {Name: "proxy", Running: true}},
	}

	if checkHasRun(pod, "web") == nil {
		t.Error("a container that has yet to start has a log")
	}

	pod.Status.Stop = workload.Delete
	if err := checkHasRun(pod, "web"); err != nil {
		t.Error(err)
	}
}
