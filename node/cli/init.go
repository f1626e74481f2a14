package cli

import (
	_ "embed"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"regexp"
	"strings"

	"github.com/spf13/cobra"

	"github.com/go-api-gateway-pro/gateway/auth/apikeys"
	"github.com/go-api-gateway-pro/gateway/internal/printable"
)

// starterConfig is the file that `gateway init` writes, with placeholders for its secrets.
//
//go:embed starter.yaml
var starterConfig string

// nextSteps is the output of `gateway init`. Its arguments are the file, the flag that selects it, and the program. It
// has no secret, because it may end up in a log.
const nextSteps = `Wrote %[1]s with new secrets. Start the gateway:

  %[3]s%[2]s

In another terminal, send a request:

  curl http://127.0.0.1:8080/hello

Put the URL of your service into the file, and call it as the user ann:

  curl --oauth2-bearer "$(%[3]s token ann%[2]s)" http://127.0.0.1:8080/api/

Commands for the running gateway need the admin token from the file:

  export ADMIN_TOKEN=$(awk '$1 == "token:" { print $2 }' <%[1]s)
  %[3]s status`

// firstSteps follows the error for a file that does not exist. Its arguments are the program, and the flag that selects
// the file.
const firstSteps = `
Write a file to start from:     %[1]s init%[2]s
Or use another file:            %[1]s --config FILE
Or proxy without a file:        %[1]s proxy --to http://127.0.0.1:3000`

func (a *app) initCommand() *cobra.Command {
	return a.command("init [FILE]", "Write a configuration to start from, with new secrets", configFlag, a.writeStarter)
}

// writeStarter creates the configuration file, and prints what to do next.
func (a *app) writeStarter([]string) error {
	secrets := strings.NewReplacer("NEW_JWT_SECRET", apikeys.Generate(), "NEW_ADMIN_TOKEN", apikeys.Generate())

	err := createPrivateFile(a.config, secrets.Replace(starterConfig))
	if errors.Is(err, fs.ErrExist) {
		return fmt.Errorf("%s exists, and is left as it is; to write another file, use: gateway init FILE", a.config)
	}
	if err != nil {
		return fmt.Errorf("cannot write the configuration: %w", err)
	}

	steps := fmt.Sprintf(nextSteps, shellQuote(a.config), a.configArgument(), programName())
	_, err = fmt.Fprintln(a.stdout, printable.Lines(steps))
	return err
}

// createPrivateFile writes a new file that only its owner can read. It fails if the name is taken, even by a symbolic
// link, and leaves no incomplete file behind.
func createPrivateFile(path, text string) error {
	file, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}

	_, err = file.WriteString(text)
	if err := errors.Join(err, file.Close()); err != nil {
		return errors.Join(err, os.Remove(path))
	}
	return nil
}

// withFirstSteps adds what to do next to the error for a configuration file that does not exist.
func (a *app) withFirstSteps(err error) error {
	missing, ok := errors.AsType[*fs.PathError](err)
	if !ok || missing.Path != a.config || !errors.Is(missing, fs.ErrNotExist) {
		return err
	}
	return fmt.Errorf("%w\n%s", err, fmt.Sprintf(firstSteps, programName(), a.configArgument()))
}

// programName returns the program as the user has called it, such as ./gateway, which may not be in the PATH.
func programName() string { return shellQuote(os.Args[0]) }

// configArgument returns what a printed command needs to select the configuration file, with a leading space.
func (a *app) configArgument() string {
	if a.config == defaultConfig {
		return ""
	}
	return " --config " + shellQuote(a.config)
}

var plainWord = regexp.MustCompile(`^[\w./-]+$`)

// shellQuote returns text as one word of a POSIX shell.
func shellQuote(text string) string {
	if plainWord.MatchString(text) {
		return text
	}
	return "'" + strings.ReplaceAll(text, "'", `'\''`) + "'"
}
