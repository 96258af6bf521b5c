// Command tools checks that the smaller programs in $BIN still have their flags. Each command line of flags.txt must
// succeed, and its output must name the flags after the colon, in any place.
package main

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"example.com/released/internal/check"
)

func main() {
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Minute)
	defer cancel()

	for _, line := range check.Lines("tools/flags.txt") {
		command, flags, _ := strings.Cut(line, ":")
		words := strings.Fields(command)

		help, err := exec.CommandContext(ctx, filepath.Join(os.Getenv("BIN"), words[0]), words[1:]...).CombinedOutput()
		check.That(command+" succeeds", err == nil, err, string(help))

		missing := slices.DeleteFunc(strings.Fields(flags), func(name string) bool {
			return regexp.MustCompile(`(?m)(^|[\s\[,-])` + name + `($|[^\w-])`).Match(help)
		})
		check.That(command+" has its flags", len(missing) == 0, missing)
	}
}
