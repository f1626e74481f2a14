package applications

import (
	"io/fs"
	"os"
	"os/user"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/go-api-gateway-pro/gateway/tests/harness"
)

// webDAV uploads, locks, moves and downloads a large file with special characters in its name.
func webDAV() application {
	return application{
		name:     "WebDAV (Apache)",
		programs: []string{"apache2", "cadaver"},
		start: func(t *testing.T, addr string) {
			startApache(t, addr, `DavLockDB ${DIR}/locks
Alias / ${DIR}/files/
<Location />
Dav On
</Location>`, func(dir string) {
				if err := os.Mkdir(filepath.Join(dir, "files"), 0o700); err != nil {
					t.Fatal(err)
				}
			})
		},
		use: func(t *testing.T, url, session string) {
			dir := t.TempDir()
			content := largeFile(t, filepath.Join(dir, "large"))
			output := runWithInput(t, dir, "mkcol "+session+"\ncd "+session+`
put large a%2Fb&c.bin
lock a%2Fb&c.bin
unlock a%2Fb&c.bin
mkcol "with space"
move a%2Fb&c.bin "with space/moved"
propset "with space/moved" colour blue
propget "with space/moved" colour
ls "with space"
get "with space/moved" copy
quit
`, "cadaver", url+"/")
			if strings.Contains(output, "failed") || !strings.Contains(output, "blue") {
				t.Errorf("cadaver:\n%s", output)
			}
			checkFile(t, filepath.Join(dir, "copy"), content)
		},
	}
}

// subversion commits, locks, moves and exports a large file with special characters in its name.
func subversion() application {
	return application{
		name:     "Subversion (Apache)",
		programs: []string{"apache2", "svn", "svnadmin", "htpasswd"},
		start: func(t *testing.T, addr string) {
			startApache(t, addr, `<Location />
DAV svn
SVNPath ${DIR}/repository
AuthType Basic
AuthName Subversion
AuthUserFile ${DIR}/users
Require valid-user
</Location>`, func(dir string) {
				run(t, dir, "svnadmin", "create", "repository")
				run(t, dir, "htpasswd", "-bc", "users", "ann", "secret")
			})
		},
		use: func(t *testing.T, url, session string) {
			dir := t.TempDir()
			svn := func(args ...string) string {
				login := []string{"--non-interactive", "--username=ann", "--password=secret"}
				return run(t, dir, "svn", append(login, args...)...)
			}

			svn("mkdir", "-m", "new", url+"/"+session)
			svn("checkout", url+"/"+session, "work")
			content := largeFile(t, filepath.Join(dir, "work", "a%2Fb & c"))
			svn("add", "work/a%2Fb & c")
			svn("commit", "-m", "a large file", "work")

			svn("update", "work")
			svn("lock", "work/a%2Fb & c")
			svn("move", "work/a%2Fb & c", "work/moved")
			svn("commit", "-m", "another name", "work")
			if log := svn("log", "-v", url+"/"+session); !strings.Contains(log, "a large file") {
				t.Errorf("the log is %q", log)
			}

			svn("export", url+"/"+session, "copy")
			checkFile(t, filepath.Join(dir, "copy", "moved"), content)
		},
	}
}

// gitServer pushes a large file, and clones it again.
func gitServer() application {
	return application{
		name:     "Git (Apache)",
		programs: []string{"apache2", "git"},
		start: func(t *testing.T, addr string) {
			program := strings.TrimSpace(run(t, t.TempDir(), "git", "--exec-path")) + "/git-http-backend"
			startApache(t, addr, `SetEnv GIT_PROJECT_ROOT ${DIR}
SetEnv GIT_HTTP_EXPORT_ALL 1
ScriptAlias / `+program+"/", func(dir string) {
				run(t, dir, "git", "init", "--bare", "project.git")
				run(t, dir, "git", "-C", "project.git", "config", "http.receivepack", "true")
			})
		},
		use: func(t *testing.T, url, session string) {
			dir := t.TempDir()
			run(t, dir, "git", "init", "-b", session, "work")
			work := filepath.Join(dir, "work")
			content := largeFile(t, filepath.Join(work, "large"))
			run(t, work, "git", "add", ".")
			run(t, work, "git", "-c", "user.name=a", "-c", "user.email=a@b", "commit", "-m", "a large file")

			run(t, work, "git", "push", url+"/project.git", session)
			run(t, dir, "git", "clone", "-b", session, url+"/project.git", "copy")
			checkFile(t, filepath.Join(dir, "copy", "large"), content)
		},
	}
}

// startApache starts Apache with the given configuration, in which ${DIR} is the folder of its files. prepare creates
// them.
func startApache(t *testing.T, addr, config string, prepare func(dir string)) {
	t.Helper()
	// Not t.TempDir, which only its owner can access, because Apache drops its root privileges.
	dir, err := os.MkdirTemp("", "apache")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	prepare(dir)

	var modules strings.Builder
	for _, name := range []string{
		"mpm_event", "authz_core", "authz_user", "authn_core", "authn_file", "auth_basic",
		"alias", "env", "cgi", "dav", "dav_fs", "dav_svn",
	} {
		file := "/usr/lib/apache2/modules/mod_" + name + ".so"
		if _, err := os.Stat(file); err != nil { // Subversion's module is packaged separately
			harness.NotRun(t, "Apache behind the gateway", "no "+file)
		}
		modules.WriteString("LoadModule " + name + "_module " + file + "\n")
	}

	writeFile(t, filepath.Join(dir, "apache.conf"), modules.String()+`
ServerRoot `+dir+`
Listen `+addr+`
ServerName internal.example
PidFile pid
ErrorLog /dev/stderr
DocumentRoot `+dir+`
Define DIR `+dir+`
User www-data
Group www-data
`+config+"\n")
	if os.Getuid() == 0 {
		giveTo(t, dir, "www-data")
	}
	start(t, dir, "apache2", "-D", "FOREGROUND", "-f", filepath.Join(dir, "apache.conf"))
}

// giveTo changes the owner of a folder and everything in it.
func giveTo(t *testing.T, dir, name string) {
	t.Helper()
	owner, err := user.Lookup(name)
	if err != nil {
		t.Fatal(err)
	}
	uid, _ := strconv.Atoi(owner.Uid)
	gid, _ := strconv.Atoi(owner.Gid)
	err = filepath.WalkDir(dir, func(path string, _ fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		return os.Chown(path, uid, gid)
	})
	if err != nil {
		t.Fatal(err)
	}
}
