package backup_test

import (
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/backup"
	"github.com/clusterparts/clusterparts/internal/testing/nstest"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// mount puts an empty disk at a directory.
func (s *site) mount(dir string) (unmount func()) {
	s.Helper()
	s.check(syscall.Mount("none", dir, "tmpfs", 0, ""))
	return func() { s.check(syscall.Unmount(dir, 0)) }
}

// expectFailure takes "" for none.
func (s *site) expectFailure(want string) {
	s.Helper()
	time.Sleep(70 * time.Second)
	if got := statsOf(s.nodes["n1"]).Failure; !strings.Contains(got, want) || want == "" && got != "" {
		s.Errorf("the failure is %q; want %q", got, want)
	}
}

func TestNoBackupLandsBelowABareMountPoint(t *testing.T) {
	scale.Gate(t)

	// DISK stands for the mount point.
	cases := map[string]struct{ dir, mount, file, text, want string }{
		"missing":  {dir: "DISK/backups", want: "does not exist"},
		"declared": {dir: "DISK", mount: "DISK", want: "the settings ask for one"},
		"deep":     {dir: "DISK/a/b", mount: "DISK", want: "the settings ask for one"},
		"fstab":    {dir: "DISK", file: "fstab", text: "# a\nnas:/b DISK/ nfs nofail 0 0\n", want: "/etc/fstab"},
		"unit":     {dir: "DISK", file: "systemd/system/a.mount", text: "[Mount]\nWhere=DISK\n", want: "a.mount"},
		"link":     {dir: "DISK-link", file: "fstab", text: "nas:/b DISK nfs", want: "/etc/fstab"},
		"dangling": {dir: "DISK-dangling", want: "is a link to"},
	}

	nstest.WithOwnMounts(t, func() {
		for name, c := range cases {
			t.Log(name)
			atSite(t, func(s *site) {
				disk := s.path("shared")
				expand := strings.NewReplacer("DISK", disk).Replace
				s.check(os.Mkdir(disk, 0o700))
				s.check(os.Symlink(disk, disk+"-link"))
				s.check(os.Symlink(disk+"/target", disk+"-dangling"))

				defer s.mount("/etc")()
				if c.file != "" {
					s.check(os.MkdirAll("/etc/systemd/system", 0o700))
					s.check(os.WriteFile("/etc/"+c.file, []byte(expand(c.text)), 0o600))
				}

				s.addons = []cluster.Addon{backup.Addon(backup.Schedule{Dir: expand(c.dir), Mount: expand(c.mount)})}
				s.found()
				s.expectFailure(c.want)
				s.expectFiles()

				defer s.mount(disk)()
				s.check(os.Mkdir(disk+"/target", 0o700))
				s.expectFailure("")
			})
		}
	})
}

func TestServerRemembersTheDiskOfItsBackups(t *testing.T) {
	scale.Gate(t)

	nstest.WithOwnMounts(t, func() {
		atSite(t, func(s *site) {
			s.check(os.Mkdir(s.path("shared"), 0o700))
			unmount := s.mount(s.path("shared"))
			s.addons = []cluster.Addon{backup.Addon(backup.Schedule{Dir: s.path("shared")})}
			s.found()
			s.expectFailure("")

			unmount()
			s.expectFailure("earlier backups went to one there")

			s.close("n1")
			s.open("n1", "")
			s.expectFailure(s.path("n1", "backup-notes", "mount"))
			s.expectFiles()

			s.check(os.Remove(s.path("n1", "backup-notes", "mount")))
			s.expectFailure("")
		})
	})
}
