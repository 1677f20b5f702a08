package compose

import (
	"path"
	"regexp"
	"slices"
	"strings"

	"weft/docker"
	"weft/internal/shell"
)

const (
	labelVersion = "com.docker.compose.version"
	labelDir     = "com.docker.compose.project.working_dir"
	labelFiles   = "com.docker.compose.project.config_files"
	labelEnv     = "com.docker.compose.project.environment_file"
)

// defaultFiles matches the lists of files that Compose finds without -f.
var defaultFiles = regexp.MustCompile(`^(docker-)?compose\.ya?ml(,(docker-)?compose\.override\.ya?ml)?$`)

// invocation is how Compose was run when it created a container. With other options, it could recreate the
// container without its volumes. All fields are quoted for the shell.
type invocation struct {
	dir     string
	command string // `docker compose` with its options
	service string
}

// invocationOf reads a container's labels, and reports whether they suffice to run Compose again.
func invocationOf(c docker.Container) (_ invocation, known bool) {
	dir := c.Labels[labelDir]
	files := relativePaths(dir, c.Labels[labelFiles])
	hasFiles := dir != "" && len(files) > 0 && !slices.Contains(files, "-")
	// Compose 1 records paths relative to an unknown directory, and its `ps` lists services without containers.
	isCompose1 := strings.HasPrefix(c.Labels[labelVersion], "1.")
	if !hasFiles || isCompose1 || !isReplica(c) {
		return invocation{}, false
	}
	words := []string{"docker", "compose"}
	if path.Dir(files[0]) != "." {
		words = append(words, "--project-directory", ".")
	}
	// Naming the default files would hide an override file that is newer than the container.
	if !defaultFiles.MatchString(strings.Join(files, ",")) {
		for _, file := range files {
			words = append(words, "-f", file)
		}
	}
	for _, file := range relativePaths(dir, c.Labels[labelEnv]) {
		words = append(words, "--env-file", file)
	}
	return invocation{
		dir: shell.Quote(dir),
		// With -p and no -f, `ps` would read no file, and list orphans too.
		command: "COMPOSE_PROJECT_NAME=" + shell.Quote(c.Labels[labelProject]) + " " + shell.Join(words),
		service: shell.Quote(c.Labels[labelService]),
	}, true
}

// relativePaths splits a comma-separated list, and shortens the paths inside dir, which may contain commas.
func relativePaths(dir, list string) []string {
	list = strings.ReplaceAll(","+list, ","+dir+"/", ",")
	return strings.FieldsFunc(list, func(r rune) bool { return r == ',' })
}

// recreate returns the command that recreates the services that have containers on this host. Unlike `down`,
// it keeps anonymous volumes. It always names one service, because `up` takes an empty list to mean all.
func (i invocation) recreate() string {
	// With --services, a container left by `docker compose run` would start its service.
	const format = `'{{if eq (.Label "` + labelOneOff + `") "False"}}{{.Service}}{{end}}'`
	local := "$(" + i.command + " ps -a --orphans=false --format " + format + ")"
	return i.command + " up -d --force-recreate --no-deps " + i.service + " " + local
}

// advise tells the user to run commands in the project's directory, and to add what the labels lack.
func (i invocation) advise(commands ...string) string {
	script := "cd " + i.dir + " && " + strings.Join(commands, " && ")
	return "run `" + script + "`, with any other -f or --profile that you use"
}
