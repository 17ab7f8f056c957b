"""The counting of the SKAB benchmark."""

from bench.detection import skab


def test_alarms_are_counted_by_their_position_relative_to_the_fault():
    scores = [0.5 * (record in (5, 120, 130, 200, 210, 300)) for record in range(400)]
    labels = [200 <= record < 300 for record in range(400)]
    assert skab.count(scores, labels, 0.5) == {skab.FOUND: 1, skab.EARLY: 1, skab.BEFORE: 2, skab.AFTER: 1}
    assert skab.count(scores, [False] * 400, 0.5) == {skab.EARLY: 1, skab.HEALTHY: 5}


def test_the_labels_are_not_scored(tmp_path, capsys):
    folder = tmp_path / "data" / "valve"
    folder.mkdir(parents=True)
    for name, jump in (("visible", 50), ("invisible", 0)):
        rows = [f"{at};{1 + jump * (at > 140)};2;{int(at > 140)};{int(at == 141)}\n" for at in range(150)]
        (folder / f"{name}.csv").write_text("datetime;flow;volts;anomaly;changepoint\n" + "".join(rows))
    skab.main([str(tmp_path)])
    assert capsys.readouterr().out.splitlines()[1].split() == ["default", "0.3", "2", "1", "0", "0", "0", "0"]
