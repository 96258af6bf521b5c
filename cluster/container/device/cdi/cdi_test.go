package cdi

import (
	"log/slog"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster/container/device"
)

// cards has the shape of a GPU vendor's file: each card has two names, and "all" has every card.
const cards = `
cdiVersion: 0.7.0
kind: example.com/gpu
devices:
- {name: "0", containerEdits: {deviceNodes: [{path: /dev/gpu0, hostPath: /dev/null}]}}
- {name: GPU-a, containerEdits: {deviceNodes: [{path: /dev/gpu0, hostPath: /dev/null}]}}
- {name: "1", containerEdits: {deviceNodes: [{path: /dev/gpu1, type: c, major: 1, minor: 5, permissions: r}]}}
- {name: "2", containerEdits: {deviceNodes: [{path: /dev/a-card-that-is-gone}]}}
- {name: "3", containerEdits: {intelRdt: {closID: a}}}
- {name: all, containerEdits: {env: [ALL=1]}}
containerEdits:
  env: [DRIVER=a=b]
  additionalGids: [0, 44]
  mounts: [{hostPath: /usr/lib, containerPath: /driver, options: [ro, bind]}]
  hooks: [{hookName: createContainer, path: /bin/true, timeout: 5}]
`

func writeFile(t testing.TB, dir, name, text string) {
	t.Helper()
	if err := os.MkdirAll(dir, 0o755); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o644); err != nil {
		t.Fatal(err)
	}
}

func TestOffersFollowTheFiles(t *testing.T) {
	var inventory device.Inventory
	static, dynamic := t.TempDir(), filepath.Join(t.TempDir(), "later")
	f, err := openFollower(Config{
		Inventory: &inventory,
		Dirs:      []string{static, dynamic},
		Resources: map[string][]string{"a.test/gpu": {"example.com/gpu=*"}, "b.test/gpu": {"example.com/gpu=GPU-*"}},
	}, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	defer f.close()

	expect := func(want string) {
		t.Helper()
		f.update()
		offered, _ := inventory.Resources()

		var got []string
		for _, d := range append(offered["a.test/gpu"].Devices, offered["b.test/gpu"].Devices...) {
			got = append(got, strings.TrimPrefix(d.ID, "example.com/gpu=")+map[bool]string{true: "!"}[d.Unhealthy])
		}
		if strings.Join(got, " ") != want {
			t.Errorf("%q are offered; want %s", got, want)
		}
	}

	expect("")
	writeFile(t, static, "gpu.yaml", cards)
	writeFile(t, static, "broken.json", "{")
	expect("0 1 2! 3!")

	writeFile(t, dynamic, "gpu.yaml",
		`{cdiVersion: 0.5.0, kind: example.com/gpu, devices: [{name: "2", containerEdits: {env: [A=b]}}]}`)
	expect("0 1 2 3!")

	os.Remove(filepath.Join(static, "gpu.yaml"))
	expect("2")
}

func TestFilesAreParsedOnlyWhenTheyHaveChanged(t *testing.T) {
	dir := t.TempDir()
	writeOld := func(age time.Duration) {
		writeFile(t, dir, "gpu.yaml", cards)
		if err := os.Chtimes(filepath.Join(dir, "gpu.yaml"), time.Time{}, time.Now().Add(-age)); err != nil {
			t.Fatal(err)
		}
	}

	writeOld(time.Hour)
	f, err := openFollower(Config{
		Inventory: new(device.Inventory),
		Dirs:      []string{dir},
		Resources: map[string][]string{"a.test/gpu": {"example.com/gpu=*"}},
	}, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}

	const name = "example.com/gpu=0"
	first := f.files.devices[name]
	f.update()
	if f.files.devices[name] != first {
		t.Error("a file that has not changed is parsed again")
	}

	writeOld(time.Minute)
	f.update()
	if f.files.devices[name] == first {
		t.Error("a file that has changed is not parsed again")
	}
}

func TestEditsOfDevices(t *testing.T) {
	var inventory device.Inventory
	dir := t.TempDir()
	writeFile(t, dir, "gpu.yaml", cards)
	if _, err := openFollower(Config{Inventory: &inventory, Dirs: []string{dir}}, slog.Default()); err != nil {
		t.Fatal(err)
	}
	if offered, _ := inventory.Resources(); len(offered) > 0 {
		t.Errorf("%v are offered without being selected", offered)
	}

	got, err := inventory.ExpandCDI(device.Edits{CDI: []string{"example.com/gpu=0", "example.com/gpu=1"}})
	want := device.Edits{
		Nodes: []device.Node{
			{Path: "/dev/gpu0", HostPath: "/dev/null", Access: "rwm"},
			{Path: "/dev/gpu1", Type: "c", Major: 1, Minor: 5, Access: "r"},
		},
		Mounts: []device.Mount{{Path: "/driver", HostPath: "/usr/lib", Options: []string{"ro", "bind"}}},
		Env:    map[string]string{"DRIVER": "a=b"},
		Groups: []uint32{44},
		Hooks:  []device.Hook{{Stage: "createContainer", Path: "/bin/true", Timeout: 5 * time.Second}},
	}
	if err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, %v\nwant %+v", got, err, want)
	}

	_, err = inventory.ExpandCDI(device.Edits{CDI: []string{"example.com/gpu=9"}})
	if err == nil || !strings.Contains(err.Error(), "has the CDI device example.com/gpu=9") {
		t.Errorf("an unknown device gives %v", err)
	}
}

func FuzzFile(f *testing.F) {
	f.Add(cards)
	f.Add(`{cdiVersion: 0.5.0, kind: a.test/b, devices: [{name: c, containerEdits: {deviceNodes: [null]}}]}`)
	f.Add(`{cdiVersion: 0.5.0, kind: a.test/b, devices: [{name: c, containerEdits: {hooks: [null]}}]}`)
	f.Fuzz(func(t *testing.T, text string) {
		dir := t.TempDir()
		writeFile(t, dir, "a.yaml", text)
		readFiles([]string{dir}).selectDevices([]string{"*/*=*"}, new([]string))
	})
}
