package state

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/rs/zerolog"
	"go.etcd.io/bbolt"
	bbolterrors "go.etcd.io/bbolt/errors"

	"github.com/go-api-gateway-pro/gateway/internal/secret"
)

// Options say which file [Open] opens.
type Options struct {
	// Dir is the state directory. If it is empty, there is no file.
	Dir     string
	Gateway Gateway
	// Adopts says which subdirectories the gateway may take over if its configuration file has a new path.
	Adopts Adoption

	// Keys are the cluster keys. The first one seals the file, and all can open it.
	Keys []secret.String
	// CanStartAfresh lets the node start with a new file although it cannot open any of the sealed ones. Set it if
	// something else tells a wrong key from an empty state.
	CanStartAfresh bool
	// IsOnlyNode makes it an error if another node of the gateway is running. Set it if the node could not learn from
	// elsewhere what that node's file has.
	IsOnlyNode bool

	// Now is the clock that shows which file was written last. The default is time.Now.
	Now func() time.Time
	Log zerolog.Logger
}

var (
	errNoDirectory = errors.New("there is no state directory, because neither server.state_dir, STATE_DIRECTORY " +
		"nor HOME is set")
	errInUse    = errors.New("another node is using the file")
	errWrongKey = errors.New("it is sealed with a cluster.secret_key that this node does not have")
)

// Open returns the file of a starting node, which the caller must close.
//
// It fails if a file exists but cannot be read, because the node would then forget what is in it. If the disk cannot be
// written, Open succeeds, and the file is read-only or empty; see [File.Err].
func Open(o Options) (*File, error) {
	if o.Now == nil {
		o.Now = time.Now
	}
	f := &File{options: o, id: rand.Text()}
	if o.Dir == "" {
		f.readOnly = errNoDirectory
		return f, nil
	}

	if err := f.open(); err != nil {
		return nil, err
	}
	if f.readOnly != nil {
		f.readOnly = fmt.Errorf("cannot write to the state directory %s: %w", o.Dir, f.readOnly)
		return f, nil
	}

	if err := f.UseKeys(o.Keys); err != nil {
		o.Log.Warn().Err(err).Msg("cannot seal a state file with the first cluster.secret_key")
	}

	// The write shows whether the disk has room, and marks the file as the latest. Err reports a failure.
	if !f.written.IsZero() {
		_ = f.Write()
	}
	return f, nil
}

// open chooses the node's file and opens it, or creates one.
func (f *File) open() error {
	unlock, err := lockDirectory(f.options.Dir)
	if errors.Is(err, errLockTimeout) {
		return err
	}
	f.readOnly = err
	if err == nil {
		defer unlock()
		f.hasCreatedDir, f.readOnly = f.options.claimDirectory()
	}

	dir := f.options.ownDirectory()
	if _, err := os.Stat(dir); err != nil {
		return f.options.checkAbsence(err)
	}
	f.dir = dir

	latest, err := f.findLatest()
	if err != nil {
		return err
	}
	if latest != "" {
		return f.openExisting(latest)
	}

	if f.readOnly == nil {
		f.readOnly = f.create()
	}
	return nil
}

// findLatest returns the path of the free file that was written last, or "" if the node needs a new one.
func (f *File) findLatest() (latest string, err error) {
	paths, err := listFiles(f.dir)
	if err != nil {
		return "", err
	}

	var written, wrongKeyWritten time.Time
	var wrongKey error
	isAnyInUse := false
	for _, path := range paths {
		candidate, h, err := openForReading(path, f.options.Keys)
		switch {
		case errors.Is(err, errInUse) && f.options.IsOnlyNode:
			return "", fmt.Errorf("this gateway is already running, and has locked %s; stop it first, or give "+
				"several nodes Redis or cluster.join, so that they share their state", path)
		case errors.Is(err, errInUse):
			isAnyInUse = true
		case errors.Is(err, errWrongKey):
			if wrongKey == nil || h.Written.After(wrongKeyWritten) {
				wrongKey = err
				wrongKeyWritten = h.Written
			}
		case err != nil:
			return "", err
		default:
			_ = candidate.Close() // nothing was written
			if latest == "" || candidate.written.After(written) {
				latest = path
				written = candidate.written
			}
		}
	}

	// Beside a later file or a running node, such a file is a spare that has missed a key rotation. Otherwise the
	// node's key is the wrong one.
	if wrongKey != nil && wrongKeyWritten.After(written) && !isAnyInUse {
		if !f.options.CanStartAfresh {
			return "", wrongKey
		}
		f.options.Log.Warn().Err(wrongKey).Msg("ignoring a state file")
	}
	return latest, nil
}

// listFiles returns the paths of the state files in a gateway's subdirectory.
func listFiles(dir string) (paths []string, err error) {
	entries, err := os.ReadDir(dir)
	for _, entry := range entries {
		if isFile, _ := filepath.Match("node-*.db", entry.Name()); isFile {
			paths = append(paths, filepath.Join(dir, entry.Name()))
		}
	}
	return paths, err
}

// openExisting makes a file the node's own.
func (f *File) openExisting(path string) error {
	existing, err := openVerified(path, f.options.Keys)
	if err != nil {
		return err
	}
	f.path = path
	f.id = existing.id
	f.written = existing.written
	f.codec = existing.codec
	f.wanted = existing.codec

	_ = existing.Close() // nothing was written
	if f.readOnly == nil {
		f.db, f.readOnly = openForWriting(path)
	}
	if f.readOnly != nil {
		f.db, err = bbolt.Open(path, 0, &bbolt.Options{ReadOnly: true, Timeout: time.Second})
		return err
	}

	f.info, f.readOnly = os.Stat(path)
	return nil
}

// create gives the node a new, empty file with the first unused number.
func (f *File) create() error {
	codecs, err := newCodecs(f.options.Keys, f.id)
	if err != nil {
		return err
	}
	f.wanted = codecs[0]

	for number := 1; ; number++ {
		f.path = filepath.Join(f.dir, fmt.Sprintf("node-%d.db", number))
		if _, err := os.Lstat(f.path); err != nil {
			break
		}
	}

	err = f.replaceLocked(nil, f.options.Now())
	if f.db == nil {
		f.path = ""
	}
	return err
}

// EachSpare calls read for each other file of the gateway that no node is using, and that the node's keys open. A spare
// is left by a node that has not come back, and can have changes that no other file has.
func (f *File) EachSpare(read func(spare *File) error) error {
	return f.eachOtherFile(func(path string) error {
		spare, err := openVerified(path, f.options.Keys)
		if err != nil {
			return err
		}
		return errors.Join(read(spare), spare.Close())
	})
}

// eachOtherFile visits the gateway's other files with the directory locked. It goes on after errInUse and errWrongKey.
func (f *File) eachOtherFile(visit func(path string) error) error {
	if f.dir == "" {
		return nil
	}

	// Without the lock, a starting node would take a spare that is being read for a file in use.
	unlock, err := lockDirectory(f.options.Dir)
	if err == nil {
		defer unlock()
	} else if f.readOnly == nil {
		return err
	}

	paths, err := listFiles(f.dir)
	if err != nil {
		return err
	}

	for _, path := range slices.DeleteFunc(paths, func(path string) bool { return path == f.path }) {
		if err := visit(path); err != nil && !errors.Is(err, errInUse) && !errors.Is(err, errWrongKey) {
			return err
		}
	}
	return nil
}

// Abandon is [File.Close] for a node that has failed to start. It deletes what [Open] has created. The next start would
// otherwise take that file for the latest, and not look for the subdirectory of a predecessor.
func (f *File) Abandon() error {
	if f.path == "" || !f.written.IsZero() {
		return f.Close()
	}

	// Without the lock, a starting node could list the file, and then take its absence for damage.
	unlock, err := lockDirectory(f.options.Dir)
	if err != nil {
		return errors.Join(err, f.Close())
	}
	err = os.Remove(f.path)
	if others, listErr := listFiles(f.dir); listErr == nil && len(others) == 0 && f.hasCreatedDir {
		err = errors.Join(err, os.RemoveAll(f.dir))
	}
	unlock()

	return errors.Join(err, f.Close())
}

func openForWriting(path string) (*bbolt.DB, error) {
	return bbolt.Open(path, 0o600, &bbolt.Options{
		Timeout:      time.Second,
		FreelistType: bbolt.FreelistMapType,
		NoStatistics: true,
	})
}

// openVerified is like [openForReading], but also verifies the file's contents.
func openVerified(path string, keys []secret.String) (*File, error) {
	f, h, err := openForReading(path, keys)
	if err != nil {
		return nil, err
	}

	if err := guard(func() error { return verify(f.db, h) }); err != nil {
		_ = f.Close() // nothing was written
		return nil, damaged(path, err)
	}
	return f, nil
}

// openForReading opens a file and reads its header. The error can wrap errInUse, or errWrongKey, which comes with
// the header.
func openForReading(path string, keys []secret.String) (*File, header, error) {
	f := &File{path: path, readOnly: fs.ErrPermission}
	var h header

	err := guard(func() (err error) {
		if info, err := os.Stat(path); err == nil && info.Size() == 0 {
			return errors.New("it is empty") // bbolt would take it for a new database
		}

		f.db, err = bbolt.Open(path, 0, &bbolt.Options{ReadOnly: true, PreLoadFreelist: true, Timeout: time.Nanosecond})
		if err != nil {
			return err
		}
		return f.db.View(func(tx *bbolt.Tx) (err error) {
			h, err = readHeader(tx)
			return err
		})
	})

	switch {
	case errors.Is(err, bbolterrors.ErrTimeout):
		err = errInUse
	case errors.Is(err, fs.ErrPermission):
		err = fmt.Errorf("cannot read the state file; it must belong to the gateway's user: %w", err)
	case err != nil:
		err = damaged(path, err)
	case h.Format > format:
		err = fmt.Errorf("the state file %s is from a later release: its format is %d, and this release reads %d",
			path, h.Format, format)
	default:
		f.id = h.ID
		f.written = h.Written
		f.codec, err = findCodec(path, h, keys)
	}

	if err != nil {
		_ = f.Close() // nothing was written
		return nil, h, err
	}
	return f, h, nil
}

// findCodec returns the codec with which a file was written.
func findCodec(path string, h header, keys []secret.String) (codec, error) {
	codecs, err := newCodecs(keys, h.ID)
	if err != nil {
		return codec{}, err
	}

	i := slices.IndexFunc(codecs, func(c codec) bool { return c.key.Fingerprint == h.Key })
	if i < 0 {
		return codec{}, fmt.Errorf("cannot open the state file %s: %w; add that key after the new one, or, if it is "+
			"lost, delete the file, which discards its API keys, revocations, blocks and usage", path, errWrongKey)
	}
	return codecs[i], nil
}

func damaged(path string, cause error) error {
	return fmt.Errorf("the state file %s is damaged: %w; restore it from a backup, or delete it, which discards what "+
		"neither Redis nor another node has; see docs/operate/state.md#a-damaged-file", path, cause)
}
