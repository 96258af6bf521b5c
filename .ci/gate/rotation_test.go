package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"
)

// rotationPrelude makes a repository with four steps, of which two have passed before.
const rotationPrelude = `
mkdir .ci && cp "$SCRIPTS"/{lib,modules,rotation}.sh .ci
. .ci/lib.sh && . .ci/rotation.sh
declare -A background
printf '%s\n' 'old aaaa 2001-01-01T00:00Z 1' 'recent bbbb 2002-01-01T00:00Z 3000' >$passes
git init -q && git add . && git -c user.name=a -c user.email=a@example.com commit -q -m first

define recent '' true
define old '' true
define new '' true
define broken '' false

ran() { "$@" | sed -n 's/^== \([a-z]*\): $/\1/p' | xargs; }
recorded() { matching " $(git rev-parse --short=8 HEAD) " $passes | cut -d' ' -f1 | xargs; }
`

func TestRotation(t *testing.T) {
	scripts, err := filepath.Abs("..")
	if err != nil {
		t.Fatal(err)
	}

	cases := map[string]struct{ script, want string }{
		"the oldest run first, and only passes are recorded": {
			`ran run_oldest 9000 "${step_names[@]}"; recorded; cat $scratch/failed`,
			"new broken old recent\nnew old recent\nbroken\n",
		},
		"a step that cannot end in time does not begin": {
			`ran run_oldest 2000 recent old`,
			"old\n",
		},
		"a step that is stopped has neither passed nor failed": {
			`define slow '' sleep 9000; run_oldest 2 slow old >/dev/null; recorded; has_failed || echo fine`,
			"\nfine\n",
		},
		"a step that was stopped does not take the same time again": {
			`define slow '' sleep 9000; step_until $((SECONDS + 2)) slow >/dev/null; ran run_oldest 1 slow`,
			"\n",
		},
		"a changed tree vouches for no commit": {
			`touch file; ran recorded_step new; recorded`,
			"new\n\n",
		},
		"a run of another size is not recorded": {
			`size_variables=ROUNDS ROUNDS=1; ran recorded_step new; recorded`,
			"new\n\n",
		},
	}

	for name, c := range cases {
		t.Run(name, func(t *testing.T) {
			cmd := exec.CommandContext(t.Context(), "bash", "-c", rotationPrelude+c.script)
			cmd.Dir = t.TempDir()
			cmd.Env = append(os.Environ(), "SCRIPTS="+scripts, "scratch="+t.TempDir())
			cmd.Stderr = t.Output()

			got, err := cmd.Output()
			if err != nil || string(got) != c.want {
				t.Errorf("the script prints %q, with the error %v; want %q", got, err, c.want)
			}
		})
	}
}
