# Build the files of a release.  For a tag, publish them too.  See docs/internals/releasing.md.
#
# Before the first publication, the owner of the repository chooses three things:
#
# - The name of the Python package, because `rusd` is not reserved on PyPI.  Another name goes into setup.cfg (`name`
#   and the extra `dev`), scripts/archive.py (two wheels) and the Dockerfile.  Commands and imports stay as they are.
#   To publish on PyPI too, make this workflow a trusted publisher there, and set the variable PUBLISH_TO_PYPI to true.
# - The path of the Go module, which `go get` needs: the address of the repository, followed by /rusdtest.
#   `git grep rusd/rusdtest` lists the places to change.
# - A private address for security reports, which goes into SECURITY.md.
#
# Afterwards, let the manual and rusdtest/README.md install the release in place of a checkout.
name: release

on:
  push:
    tags: ["v*"]
  workflow_dispatch: # a trial, which publishes nothing

permissions:
  contents: read

jobs:
  notes:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - run: scripts/release-notes ${TAG:+"$TAG"} >notes.md
        env:
          TAG: ${{ github.event_name == 'push' && github.ref_name || '' }}
      - uses: actions/upload-artifact@v6
        with:
          name: notes
          path: notes.md

  wheels:
    needs: notes
    strategy:
      matrix:
        system: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.system }}
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15"
      - run: scripts/wheels
      - uses: actions/upload-artifact@v6
        with:
          name: wheels-${{ runner.arch }}
          path: dist/*.whl
          if-no-files-found: error

  # This job may fail, because rusd has not run on a Mac yet.  The release then has no wheels for macOS.
  wheels-macos:
    needs: notes
    continue-on-error: true
    strategy:
      fail-fast: false
      matrix:
        system: [macos-15, macos-15-intel]
    runs-on: ${{ matrix.system }}
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15"
      - run: scripts/wheels
      - uses: actions/upload-artifact@v6
        with:
          name: wheels-macos-${{ runner.arch }}
          path: dist/*.whl
          if-no-files-found: error

  archive:
    needs: notes
    strategy:
      matrix:
        system: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.system }}
    # An old system, because the archive needs a glibc that is at least as new as the one here (2.35).
    container: ubuntu:22.04
    timeout-minutes: 60
    steps:
      - run: |
          apt-get update
          apt-get install --yes --no-install-recommends build-essential ca-certificates git libsqlite3-0 lsb-release
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15"
        env:
          AGENT_TOOLSDIRECTORY: /opt/tools # the runner's own Pythons need its newer glibc
      - run: scripts/release
      - uses: actions/upload-artifact@v6
        with:
          name: archive-${{ runner.arch }}
          path: dist/*.tar.gz
          if-no-files-found: error
      # Not the compiled wheel of scripts/release, because it does not say which glibc it needs.
      - if: runner.arch == 'X64'
        uses: actions/upload-artifact@v6
        with:
          name: wheels-pure
          path: dist/*-none-any.whl
          if-no-files-found: error

  image:
    needs: notes
    strategy:
      matrix:
        system: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.system }}
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - run: scripts/image
      - uses: actions/upload-artifact@v6
        with:
          name: image-${{ runner.arch }}
          path: dist/*.tar.gz
          if-no-files-found: error

  github:
    # Wait for the wheels for macOS, but publish even if their job fails.
    if: >-
      !cancelled() && github.event_name == 'push'
      && needs.wheels.result == 'success' && needs.archive.result == 'success' && needs.image.result == 'success'
    needs: [wheels, wheels-macos, archive, image]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v7
        with:
          merge-multiple: true
      - run: gh release create "$GITHUB_REF_NAME" --verify-tag --notes-file notes.md ./*.whl ./*.tar.gz
        env:
          GH_REPO: ${{ github.repository }}
          GH_TOKEN: ${{ github.token }}

  pypi:
    # Without !cancelled(), a failure of any earlier job, including the one for macOS, would skip this one.
    if: ${{ !cancelled() && needs.github.result == 'success' && vars.PUBLISH_TO_PYPI == 'true' }}
    needs: github
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      id-token: write
    steps:
      - uses: actions/download-artifact@v7
        with:
          pattern: wheels-*
          merge-multiple: true
          path: dist
      - uses: pypa/gh-action-pypi-publish@release/v1
