package orchestrator_test

import "testing"

func TestBadSettingsOfDevicesAreNamed(t *testing.T) {
	options := useSettings(t, "")
	for text, want := range map[string]string{
		"files: {fuse: {paths: [/dev/fuse]}}":                   "devices.files[fuse]: must have a name like",
		"files: {a.test/b: {paths: [fuse]}}":                    "devices.files[a.test/b]: paths is",
		"files: {a.test/b: {paths: [/a, /a]}}":                  "devices.files[a.test/b]: paths is",
		"files: {a.test/b: {paths: [/a], shares: -1}}":          "devices.files[a.test/b]: shares is -1",
		"files: {a.test/b: {paths: [/a]}}, cdi: {a.test/b: []}": "is in devices.cdi too",
		"cdi: {a.test/b: [a.test/b]}":                           "devices.cdi[a.test/b]: has",
		"cdiDirs: [cdi]":                                        "devices.cdiDirs[0]: is",
		"pluginTimeout: 1h":                                     "devices.pluginTimeout: is",
	} {
		writeText(t, "settings.yaml", "devices: {"+text+"}")
		expectRun(t, options, "status", 1, want)
	}
}

func TestPageOfDevicesIsValid(t *testing.T) {
	page := firstBlock(readSections(workloadsPage)["Offer devices"], "yaml")
	expectRun(t, useSettings(t, page), "unit", 0, "[Unit]")
}
