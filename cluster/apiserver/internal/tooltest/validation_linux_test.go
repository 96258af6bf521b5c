package tooltest

import (
	"flag"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/cluster/apiserver/apitest"
	"github.com/clusterparts/clusterparts/cluster/apiserver/cel"
)

var (
	kinds      = flag.String("kinds", ".*", "a regular expression for the kinds that TestValidation compares")
	verbs      = flag.String("verbs", "create,update,status", "the writes that TestValidation compares")
	manifests  = flag.String("manifests", "", "directories, as in PATH, with more objects for TestValidation")
	heldOut    = flag.Bool("only-manifests", false, "TestValidation leaves out the repository's own objects")
	answersDir = flag.String("answers", "", "a directory that keeps the answers of one version of kube-apiserver")
)

// round has the trials of one seed, with kube-apiserver's answers.
type round struct {
	seed    *seed
	trials  []trial
	answers []answer
}

// TestValidation sends changed copies of objects to kube-apiserver and to our server, and compares the answers.
func TestValidation(t *testing.T) {
	rounds := askKubernetes(t)
	if len(rounds) == 0 {
		t.Fatal("the flags choose no object")
	}

	for _, mode := range []string{"bare", "full"} {
		t.Run(mode, func(t *testing.T) {
			cfg := apitest.Config{
				Rules:        cel.Rules,
				ServiceRange: netip.MustParsePrefix("10.96.0.0/16"),
				Logger:       slog.New(slog.DiscardHandler),
			}
			if mode == "bare" {
				cfg.Controllers = &apitest.Controllers{}
			}

			ours := connect(t, apitest.Start(t, cfg).REST)
			report := newReport(t, mode)
			for _, r := range rounds {
				for i, got := range ours.ask(r.seed, r.trials) {
					report.compare(r.seed, r.trials[i], got, r.answers[i])
				}
			}

			report.checkRates()
		})
	}
}

func askKubernetes(t *testing.T) (rounds []round) {
	theirs := &oracle{shell: newShell(t)}
	tried := map[string]bool{}
	for _, s := range readSeeds(t) {
		trials := []trial{{"create", unchanged}}
		if first := theirs.ask(s, trials)[0]; first.isAccepted() {
			trials = append(trials, newTrials(s, tried)...)
		} else if s.isOwn {
			t.Errorf("Kubernetes refuses the seed %s: %v", s.source, first)
		}

		rounds = append(rounds, round{s, trials, theirs.ask(s, trials)})
	}

	return rounds
}

// newTrials returns the trials whose kind, verb, field and change are not in tried, and adds them to tried. The seeds
// that were written for this test repeat each other's trials, since they show the same fields in other settings.
func newTrials(s *seed, tried map[string]bool) (trials []trial) {
	inSeed := map[string]bool{}
	for _, verb := range []string{"create", "update", "status"} {
		if !slices.Contains(strings.Split(*verbs, ","), verb) || verb == "status" && !s.kind.HasStatus() {
			continue
		}

		changes := append(changesOf(s.object.Object, "", ""), plainFinalizer)
		if verb == "status" {
			changes = changesOf(s.status, "/status", ".status")
		}

		for _, c := range changes {
			key := fmt.Sprintln(s.kind.GroupVersionKind, verb, c.shape, c.name)
			repeats := s.isOwn && !inSeed[key] && !strings.HasPrefix(c.shape, "metadata.")
			renames := verb == "update" && c.shape == "metadata.name"
			if (repeats || !tried[key]) && !renames {
				trials = append(trials, trial{verb, c})
			}

			tried[key] = true
			inSeed[key] = true
		}
	}

	return trials
}
