import joblib
import standin_jobs as standin
from sklearn.datasets import load_iris
from sklearn.model_selection import GridSearchCV
from sklearn.svm import SVC
from standin_jobs.joblib import Backend

with standin.start() as job, joblib.parallel_config(backend=Backend(job)):
    search = GridSearchCV(SVC(), {"C": [0.1, 1, 10]}, n_jobs=-1).fit(*load_iris(return_X_y=True))
    print(search.best_params_)
