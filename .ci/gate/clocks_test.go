package main

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/fstest"
)

func TestClocks(t *testing.T) {
	const shared = `
		func inBubble(t *testing.T, f func()) { synctest.Test(t, f) }
		func (w *world) wait() { time.Sleep(time.Second) }
		func (w *world) simulate() { inBubble(w.t, nil) }
		var start = func() { part.Open(part.Config{}) }
		func TestMain(m *testing.M) { nstest.Main(m) }
		func Testify() {}
		`

	const independent, realClock = "virtual true ^(TestX)$\n", "real true ^(TestX)$\n"
	for body, want := range map[string]string{
		`t.Run("a", func(t *testing.T) { os.Open("f") })`: independent,
		"inBubble(t, func() { start(); w.wait() })":       independent,
		"inBubble(t, func() { var l net.Listener })":      independent,
		"time.Sleep(1)":                   realClock,
		"newWorld().wait()":               realClock,
		"start()":                         realClock,
		"Open(Config{})":                  realClock,
		"raftstoretest.New(t)":            realClock,
		"w.simulate(); w.wait()":          realClock,
		"inBubble(t, nil); nstest.New(t)": realClock,
	} {
		expectClocks(t, "package p"+shared+"func TestX(t *testing.T) { "+body+" }", want)
	}

	expectClocks(t, "package main; func TestX(t *testing.T) {}", "real false ^(TestX)$\n")
	expectClocks(t, "package p; func Example() {}; func FuzzX(f *testing.F) {}", "virtual false ^(Example|FuzzX)$\n")
	expectClocks(t, "package p; func TestX(t *testing.T) { servertest.Run(t) }", independent)
	expectClocks(t, "package p; func TestX(t *testing.T) { servertest.Start(t) }", realClock)
	expectClocks(t, "package p; func BenchmarkX(b *testing.B) {}", "")
}

func TestShardsHoldEachTestOnce(t *testing.T) {
	var tests []string
	for i := range 2*shardSize + 1 {
		tests = append(tests, fmt.Sprintf("Test%03d", i))
	}

	shards := deal(tests)
	dealt := slices.Sorted(slices.Values(slices.Concat(shards...)))
	if len(shards) != 3 || !slices.Equal(dealt, tests) {
		t.Errorf("the shards are %q", shards)
	}
}

func expectClocks(t *testing.T, source, want string) {
	t.Helper()
	var got strings.Builder
	err := printShards(&got, fstest.MapFS{"x_test.go": {Data: []byte(source)}})
	if err != nil || got.String() != want {
		t.Errorf("got %q, %v, want %q for\n%s", &got, err, want, source)
	}
}
