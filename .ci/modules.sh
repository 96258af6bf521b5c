# What the scripts in .ci know of this project's modules. Sourced; the functions run in the root of a clone.
main_module=github.com/clusterparts/clusterparts

# Matches a line of go.sum, or a requirement in go.mod, that names one of this project's modules.
own_module_line="^(require )?[[:space:]]*($main_module(/[^ ]+)?) (v[^ ]+)( [^=].*)?\$"

# modules: the folders of all modules but the peers, which only bench/peers/build compiles.
modules() { git ls-files '*go.mod' | grep -v -e '^bench/peers/' -e 'testdata/' | xargs -n1 dirname; }

# public_modules: the folders of the modules that users fetch. prom/integration has only tests.
public_modules() {
	go work edit -json go.work | sed -nE 's,.*"DiskPath": "(\./)?(.*)".*,\2,p' | grep -vx prom/integration
}

module_path() { # DIR
	if [ "$1" = . ]; then echo "$main_module"; else echo "$main_module/$1"; fi
}

# own_requirements DIR: a line "PATH VERSION" for each module of this project that the module in DIR requires.
own_requirements() {
	sed -nE "s,$own_module_line,\2 \4,p" "$1/go.mod"
}

# all_own_requirements: those lines for all public modules, each line once.
all_own_requirements() {
	local dir
	for dir in $(public_modules); do own_requirements "$dir"; done | LC_ALL=C sort -u
}

# sort_sums: sorts the lines of a go.sum by module, as the go command does. Each module's lines keep their order.
sort_sums() {
	LC_ALL=C sort -s -k1,1
}

# workspace_with_replacements: prints go.work with its last part, the replace lines, written anew. Even in a workspace
# the go command reads the go.mod of each required version, which may not be published yet.
workspace_with_replacements() {
	local dir path version

	sed '/^replace/,$d' go.work

	echo 'replace ('
	all_own_requirements | while read -r path version; do
		dir=${path#"$main_module"}
		printf '\t%s %s => ./%s\n' "$path" "$version" "${dir#/}"
	done
	echo ')'
}

write_workspace() {
	local text
	text=$(workspace_with_replacements)
	echo "$text" >go.work
}

# last_release: the only commit whose nodes may run beside new ones.
last_release() { cut -c1-8 testdata/released/last-commit; }

# extract_last_release DIR: writes its files into a new folder, to be built there with its own dependencies.
extract_last_release() {
	mkdir -p "$1"
	git archive "$(last_release)" | tar -x -C "$1"
}

# extract_older_commit COMMIT DIR: the same for an older commit, whose modules get the go.mod and go.sum of the working
# tree. Its own may require hashicorp/raft v1.8.0, which no script fetches.
extract_older_commit() {
	local dir
	mkdir -p "$2"
	git archive "$1" | tar -x -C "$2"

	cp go.work go.work.sum "$2/"
	for dir in $(public_modules) prom/integration; do
		mkdir -p "$2/$dir"
		cp "$dir/go.mod" "$dir/go.sum" "$2/$dir/"
	done
}
