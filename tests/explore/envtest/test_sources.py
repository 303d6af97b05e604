"""The warnings that the explorer prints about a project before it runs the tests."""

import pytest

from rusd.explore.envtest.sources import how_to_turn_off_metrics, obstacles

SUITE = "testEnv = &envtest.Environment{\n}\n"
SCAFFOLD = {
    "controller/suite_test.go": SUITE,
    "controller/app_test.go": "_, err := reconciler.Reconcile(ctx, request)",
    "webhook/suite_test.go": SUITE + "mgr, err := ctrl.NewManager(cfg)\nSetupAppWebhookWithManager(mgr)",
    "vendor/other/suite_test.go": SUITE + "ctrl.NewManager(cfg)",
}


def warnings_for(folder, files):
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)
    return list(obstacles(folder))


def test_a_scaffold_gets_advice_on_starting_a_manager(tmp_path):
    [text] = warnings_for(tmp_path, SCAFFOLD)
    assert "docs/kubernetes.md#start-a-manager" in text


@pytest.mark.parametrize(
    "line", ["ctrl.NewManager(cfg)", "helpers.StartManager(t)", "factory.Pods().Informer()"]
)
def test_a_suite_with_a_cache_gets_no_warning(line, tmp_path):
    assert warnings_for(tmp_path, SCAFFOLD | {"controller/manager_test.go": line}) == []


def test_the_line_that_downloads_another_etcd_is_named(tmp_path):
    text = SUITE + "\t// DownloadBinaryAssets: true\n\tDownloadBinaryAssets:  true,\nctrl.NewManager(cfg)"
    [text] = warnings_for(tmp_path, {"a/suite_test.go": text})
    assert text.startswith("a/suite_test.go:4: With DownloadBinaryAssets")


def test_an_old_manager_gets_its_own_option_for_metrics():
    assert how_to_turn_off_metrics(has_metrics_options=False)[-1].strip() == 'MetricsBindAddress: "0",'
