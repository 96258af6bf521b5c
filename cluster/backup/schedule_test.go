package backup_test

import (
	"bytes"
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/backup"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
)

func statsOf(n *cluster.Node) backup.Stats { return n.Stats().Addons[backup.AddonName].(backup.Stats) }

func (s *site) expectFiles(want ...string) {
	s.Helper()
	entries, err := os.ReadDir(s.path("shared"))
	s.check(err)

	var names []string
	for _, entry := range entries {
		names = append(names, entry.Name())
	}

	if !slices.Equal(names, want) {
		s.Fatalf("the files are %q; want %q", names, want)
	}
}

func TestScheduleKeepsTheNewestBackupsAcrossRestarts(t *testing.T) {
	scale.Gate(t)

	atSite(t, func(s *site) {
		// These are another server's, the operator's, and one from a clock that was wrong.
		others := []string{"n1-20990101T000000Z.backup", "n1-a-19990101T000000Z.backup", "n1-mine.backup"}
		s.check(os.Mkdir(s.path("shared"), 0o700))
		for _, name := range others {
			s.check(os.WriteFile(s.path("shared", name), nil, 0o600))
		}

		s.failover = time.Minute
		schedule := backup.Schedule{Dir: s.path("shared"), Every: 5 * time.Minute, Keep: 2}
		s.addons = []cluster.Addon{backup.Addon(schedule)}
		first := statsOf(s.found())
		s.close("n1")

		n1 := s.open("n1", "")
		time.Sleep(time.Minute)
		if stats := statsOf(n1); first.Saved != 1 || stats.Saved != 0 || stats.LastFile != first.LastFile {
			t.Fatalf("the restart has changed %+v to %+v", first, stats)
		}

		var names []string
		for range 2 {
			time.Sleep(5 * time.Minute)
			names = append(names, filepath.Base(statsOf(n1).LastFile))
		}
		s.expectFiles(append(names, others...)...)

		saved, err := os.ReadFile(statsOf(n1).LastFile)
		s.check(err)
		_, err = raftstore.VerifyBackup(bytes.NewReader(saved))
		s.check(err)
	})
}

func TestFailedBackupIsReportedAndRepeated(t *testing.T) {
	scale.Gate(t)

	atSite(t, func(s *site) {
		s.check(os.WriteFile(s.path("shared"), nil, 0o600))
		s.addons = []cluster.Addon{backup.Addon(backup.Schedule{Dir: s.path("shared")})}

		n1 := s.found()
		if stats := statsOf(n1); stats.Failures != 1 || stats.Failure == "" || stats.Last != nil {
			t.Fatalf("with a file in the directory's place: %+v", stats)
		}

		s.check(os.Remove(s.path("shared")))
		time.Sleep(time.Minute)
		if stats := statsOf(n1); stats.Saved != 1 || stats.Failure != "" {
			t.Fatalf("a minute later: %+v", stats)
		}

		// The runbooks tell operators to alert on this name.
		metrics := httptest.NewRecorder()
		n1.Handler().ServeHTTP(metrics, httptest.NewRequest(http.MethodGet, "/metrics", nil))
		if !strings.Contains(metrics.Body.String(), "\ncluster_addon_backup_last_timestamp_seconds ") {
			t.Errorf("the metrics lack the time of the backup:\n%s", metrics.Body)
		}
	})
}

func TestInvalidScheduleIsRefused(t *testing.T) {
	for path, schedule := range map[string]backup.Schedule{"Every": {Every: time.Second}, "Keep": {Keep: -1}} {
		atSite(t, func(s *site) {
			s.addons = []cluster.Addon{backup.Addon(schedule)}
			_, err := cluster.Open(s.config("n1"))
			if field, ok := errors.AsType[*clusterparts.FieldError](err); !ok || field.Path != path {
				t.Errorf("%+v gives %v", schedule, err)
			}
		})
	}
}

// moveTo is a Sender that fails while its directory is missing.
type moveTo string

func (dir moveTo) Send(_ context.Context, file string) error {
	return os.Rename(file, filepath.Join(string(dir), filepath.Base(file)))
}

func TestEachBackupIsSentAlsoAfterAFailureAndARestart(t *testing.T) {
	scale.Gate(t)

	atSite(t, func(s *site) {
		schedule := backup.Schedule{Every: 10 * time.Minute, Sender: moveTo(s.path("shared"))}
		s.failover = time.Minute
		s.addons = []cluster.Addon{backup.Addon(schedule)}

		n1 := s.found()
		time.Sleep(time.Minute)
		first := statsOf(n1)
		if first.Saved != 1 || first.SendFailures != 2 || first.Failure == "" || first.LastSent != nil {
			t.Fatalf("while the Sender fails: %+v", first)
		}

		s.check(os.Mkdir(s.path("shared"), 0o700))
		for range 2 {
			s.close("n1")
			n1 = s.open("n1", "")
			time.Sleep(90 * time.Second)

			if stats := statsOf(n1); stats.Saved != 0 || stats.Failures != 0 || stats.LastSent == nil {
				t.Fatalf("after a restart: %+v", stats)
			}
		}

		time.Sleep(10 * time.Minute)
		s.expectFiles(filepath.Base(first.LastFile), filepath.Base(statsOf(n1).LastFile))
	})
}

func TestMisdatedBackupPutsNoneOffWhenItsTimeComes(t *testing.T) {
	scale.Gate(t)

	atSite(t, func(s *site) {
		misdated := "n1-" + time.Now().Add(3*time.Minute).UTC().Format("20060102T150405Z") + ".backup"
		s.check(os.Mkdir(s.path("shared"), 0o700))
		s.check(os.WriteFile(s.path("shared", misdated), nil, 0o600))

		s.failover = time.Minute
		schedule := backup.Schedule{Dir: s.path("shared"), Every: 5 * time.Minute, Keep: 1}
		s.addons = []cluster.Addon{backup.Addon(schedule)}
		n1 := s.found()

		time.Sleep(4 * time.Minute)
		if stats := statsOf(n1); filepath.Base(stats.LastFile) == misdated {
			t.Errorf("it counts as the newest: %+v", stats)
		}

		time.Sleep(90 * time.Second)
		s.expectFiles(filepath.Base(statsOf(n1).LastFile))
	})
}

func TestBackupsOfAWrongClockAreDeletedInTheirTurn(t *testing.T) {
	scale.Gate(t)

	const ahead, behind = "n1-20990101T000000Z.backup", "n1-19800101T000000Z.backup"

	for newer, order := range map[string]string{
		ahead:  `["1980-01-01T00:00:00Z", "2099-01-01T00:00:00Z"]`,
		behind: `["2099-01-01T00:00:00Z", "1980-01-01T00:00:00Z"]`,
	} {
		atSite(t, func(s *site) {
			s.failover = time.Minute
			s.found()
			s.close("n1")

			// A virtual clock cannot step, so this is what the server would have left.
			s.check(os.Mkdir(s.path("shared"), 0o700))
			s.check(os.WriteFile(s.path("shared", ahead), nil, 0o600))
			s.check(os.WriteFile(s.path("shared", behind), nil, 0o600))
			s.check(os.Mkdir(s.path("n1", "backup-notes"), 0o700))
			s.check(os.WriteFile(s.path("n1", "backup-notes", "order"), []byte(order), 0o600))

			schedule := backup.Schedule{Dir: s.path("shared"), Every: 5 * time.Minute, Keep: 2}
			s.addons = []cluster.Addon{backup.Addon(schedule)}
			n1 := s.open("n1", "")
			time.Sleep(90 * time.Second)

			first := filepath.Base(statsOf(n1).LastFile)
			s.expectFiles(min(first, newer), max(first, newer))

			s.close("n1")
			n1 = s.open("n1", "")
			time.Sleep(330 * time.Second)
			s.expectFiles(first, filepath.Base(statsOf(n1).LastFile))
		})
	}
}

func TestAnyDiskCanBeAcceptedForAnyDirectory(t *testing.T) {
	for _, dir := range []string{"", "relative", "/absolute"} {
		if err := (backup.Schedule{Dir: dir, Mount: "/"}).Validate(); err != nil {
			t.Errorf("with the Dir %q: %v", dir, err)
		}
	}
}
